"""Django's tasks on a real node and `manage.py taskq_worker`: runs `project/scenarios.py`.

Django's settings are global, so the project has processes of its own. DJANGO_PYTHON names another
interpreter for them, for example one with Django 6; it needs taskq and pytest.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.integration.examples.conftest import Started
from tests.integration.serving import serving_node

PYTHON = os.environ.get("DJANGO_PYTHON", sys.executable)


@pytest.mark.slow
def test_the_scenarios(tmp_path: Path) -> None:
    project = shutil.copytree(Path(__file__).parent / "project", tmp_path / "project")
    with serving_node(tmp_path) as node:
        environment = os.environ | {
            "SHOP_URL": node.url,
            "DJANGO_SETTINGS_MODULE": "settings",
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        }
        command = [PYTHON, "-m", "django", "taskq_worker", "--queue=default", "--concurrency=1"]
        worker = Started(command, project, environment)
        try:
            worker.printed("default, 1 at a time")
            done = subprocess.run(
                [PYTHON, "-m", "pytest", "-q", "--tb=short", "scenarios.py"],
                cwd=project,
                env=environment,
                capture_output=True,
                text=True,
            )
            assert done.returncode == 0, done.stdout + done.stderr + worker.log
            worker.stop()
        finally:
            worker.end()
