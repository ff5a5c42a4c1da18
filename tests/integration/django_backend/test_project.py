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
from tests.nodes import serving_node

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
        command = [PYTHON, "manage.py", "taskq_worker"]
        one = ["--queue=default", "--concurrency=1", "--reload"]
        worker = Started([*command, *one], project, environment)
        many = ["--queue=together", "--executor=coroutine"]
        other = Started([*command, *many], project, environment)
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
            other.stop()
            worker.stop()
        finally:
            worker.end()
            other.end()


@pytest.mark.slow
@pytest.mark.parametrize("apps", [[], ["django_tasks"]])
def test_both_frameworks_get_signals_and_exceptions(apps: list[str], tmp_path: Path) -> None:
    with serving_node(tmp_path) as node:
        command = [PYTHON, str(Path(__file__).parent / "project/both.py"), node.url, *apps]
        done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr


CHANGED_FRAMEWORK = """
import importlib, django
from django.conf import settings
settings.configure(TASKS={"default": {"BACKEND": "taskq.contrib.django.Backend"}})
package = "django_tasks" if django.VERSION < (6,) else "django.tasks"
errors = vars(importlib.import_module(package + ".exceptions"))
errors["InvalidTask"] = errors.pop("InvalidTaskError", None) or errors["InvalidTask"]
result = importlib.import_module(package + ".base").TaskResult
del result.__dataclass_fields__["_return_value"], result._return_value
import taskq.contrib.django.backend
"""


@pytest.mark.slow
def test_a_missing_private_attribute_is_named_at_the_import() -> None:
    done = subprocess.run([PYTHON, "-c", CHANGED_FRAMEWORK], capture_output=True, text=True)
    assert "ImportError: taskq.contrib.django needs TaskResult._return_value" in done.stderr
