"""Django's tasks on a real node and `manage.py taskq_worker`: runs `project/scenarios.py`.

Django's settings are global, so the project has processes of its own. DJANGO_PYTHON names another
interpreter for them, for example one with Django 6; it needs taskq and pytest.
"""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from taskq.testing import Broker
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


@pytest.fixture
def broker() -> Iterator[Broker]:
    with Broker() as made:
        yield made


def in_project(folder: Path, broker: Broker, *arguments: str) -> None:
    environment = os.environ | {"SHOP_URL": broker.url, "DJANGO_SETTINGS_MODULE": "settings"}
    command = [PYTHON, *arguments]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.slow
def test_django_logs_a_crash_without_any_receiver(tmp_path: Path, broker: Broker) -> None:
    project = shutil.copytree(Path(__file__).parent / "project", tmp_path / "project")
    tasks = project / "shop/tasks.py"
    tasks.write_text(tasks.read_text().replace("signals.task_finished.connect(write_down)", ""))
    enqueue = "from shop.tasks import crash; crash.enqueue()"
    in_project(project, broker, "manage.py", "shell", "-c", enqueue)
    command = [PYTHON, "manage.py", "taskq_worker", "--concurrency=1"]
    variables = {"SHOP_URL": broker.url, "DJANGO_SETTINGS_MODULE": "settings"}
    worker = Started(command, project, os.environ | variables)
    try:
        worker.printed("state=FAILED")
        worker.stop()
    finally:
        worker.end()


MAIL_SETTINGS = """
ADMINS = ["ann@example.org"] if django.VERSION >= (6,) else [("Ann", "ann@example.org")]
EMAIL_BACKEND = "django.core.mail.backends.console.EmailBackend"
"""
OWN_MAIL_HANDLER = """
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"mail": {"class": "django.utils.log.AdminEmailHandler", "level": "ERROR"}},
    "loggers": {"django_tasks": {"handlers": ["mail"]}},
}
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("call", "more_settings"),
    [("order.enqueue(1)", ""), ("crash.enqueue()", ""), ("order.enqueue(1)", OWN_MAIL_HANDLER)],
    ids=["exception", "crash", "own handler"],
)
def test_admins_get_one_mail_for_a_failed_task(
    tmp_path: Path, broker: Broker, call: str, more_settings: str
) -> None:
    project = shutil.copytree(Path(__file__).parent / "project", tmp_path / "project")
    settings = project / "settings.py"
    settings.write_text(settings.read_text() + MAIL_SETTINGS + more_settings)
    in_project(project, broker, "manage.py", "shell", "-c", f"from shop.tasks import *; {call}")
    command = [PYTHON, "manage.py", "taskq_worker", "--concurrency=1"]
    variables = {"SHOP_URL": broker.url, "DJANGO_SETTINGS_MODULE": "settings"}
    worker = Started(command, project, os.environ | variables)
    try:
        worker.printed("To: ann@example.org")
        worker.stop()
    finally:
        worker.end()
    assert worker.log.count("To: ann@example.org") == 1


def test_the_tests_of_a_project_leave_its_cluster_alone(tmp_path: Path, broker: Broker) -> None:
    project = shutil.copytree(Path(__file__).parent / "project", tmp_path / "project")
    in_project(project, broker, "manage.py", "test", "in_tests")
    assert not list(broker.client().tasks())


@pytest.mark.lengthy
def test_the_eager_tests_of_a_project_pass(tmp_path: Path, broker: Broker) -> None:
    project = shutil.copytree(Path(__file__).parent / "project", tmp_path / "project")
    in_project(project, broker, "manage.py", "test", "eager_tests")
    assert not list(broker.client().tasks())


@pytest.mark.slow
def test_a_deploy_deletes_the_last_schedule(tmp_path: Path, broker: Broker) -> None:
    project = shutil.copytree(Path(__file__).parent / "project", tmp_path / "project")
    tasks = project / "shop/tasks.py"
    code = tasks.read_text()
    schedule = "from taskq.contrib.django import periodic\nperiodic(echo, every=60)\n"
    target = "taskq.contrib.django.worker:backends.default"
    for more, names in ((schedule, ["shop.echo"]), ("", [])):
        tasks.write_text(code + more)
        in_project(project, broker, "-m", "taskq.cli", "schedules", "sync", target)
        assert [one.name for one in broker.client().schedules.list()] == names


OLD_BACKPORT = """
import django_tasks
from django.conf import settings
settings.configure(INSTALLED_APPS=["django_tasks"])
django_tasks.__version__ = "0.8.1"
del django_tasks.task_backends
import taskq.contrib.django.backend
"""


@pytest.mark.slow
def test_an_old_backport_is_told_the_version_of_the_extra_and_the_guide() -> None:
    done = subprocess.run([sys.executable, "-c", OLD_BACKPORT], capture_output=True, text=True)
    _, wanted = done.stderr.split("django-tasks 0.8.1 is too old for taskq: pip install ")
    for path in ("pyproject.toml", "docs/guides/howto/django.md"):
        assert wanted.strip("'\n") in (Path(__file__).parents[3] / path).read_text()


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
