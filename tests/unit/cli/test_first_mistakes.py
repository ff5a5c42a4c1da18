"""What a newcomer reads after naming an app wrongly, or one that cannot be imported."""

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from taskq.cli import exits
from taskq.cli.main import run

APP = "import taskq\njobs = taskq.App()\n@jobs.task\ndef add(): ...\n"
FILES = {
    "kiosk.py": APP,
    "email.py": APP,
    "stall/__init__.py": "",
    "stall/tasks.py": APP,
    "unclosed.py": "def add(:\n",
    "unindented.py": "def add():\nreturn 1\n",
    "importing.py": "import unindented\n",
    "including.py": "import taskq\napp = taskq.App(include=['unindented'])\n",
    "lacking.py": "import reqests\n",
    "vegetable.py": "class Celery: ...\napp = Celery()\n",
}


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    (tmp_path / "stall").mkdir()
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    yield
    for name in ("kiosk", "stall", "including", "vegetable"):
        sys.modules.pop(name, None)


def error_of(line: str, capsys: pytest.CaptureFixture[str]) -> str:
    assert run(line.split()) == exits.USAGE
    return capsys.readouterr().err


@pytest.mark.parametrize(
    ("target", "advice"),
    [
        ("kiosk", "for example kiosk:app."),
        ("kiosk.py", "for example kiosk:app."),
        ("kiosk.jobs", "for example kiosk:jobs."),
        ("kiosk.py:jobs", "for example kiosk:jobs."),
        ("stall.tasks", "for example stall.tasks:app."),
        ("./stall/tasks.py:jobs", "for example stall.tasks:jobs."),
        ("stall\\tasks.py:jobs", "for example stall.tasks:jobs."),
        ("../other/kiosk.py:jobs", "for example kiosk:jobs in the folder ../other."),
        ("src/stall/tasks.py", "for example stall.tasks:app with PYTHONPATH=src."),
        ("./site/src/stall/tasks.py", "for example stall.tasks:app with PYTHONPATH=site/src."),
        ("src.stall.tasks", "for example stall.tasks:app with PYTHONPATH=src."),
        ("src/manage.py", "taskq up manage.py"),
        ("kiosk:app", "Did you mean kiosk:jobs?"),
        ("kiosk:add", "Did you mean kiosk:jobs?"),
        ("stall:jobs", "write stall.MODULE:APP"),
        ("email:jobs", "hides email.py"),
        ("vegetable:app", "celery -A vegetable worker"),
        ("unclosed:app", 'unclosed.py", line 1\n    def add(:\n'),
        ("importing:app", 'unindented.py", line 2\n    return 1\n'),
        ("including:app", 'unindented.py", line 2\n    return 1\n'),
        ("lacking:app", 'lacking.py", line 1, in <module>\n    import reqests\n'),
    ],
)
def test_each_command_gives_the_advice(
    target: str, advice: str, capsys: pytest.CaptureFixture[str]
) -> None:
    for command in ("worker", "check", "schedules sync", "submit add --app"):
        error = error_of(f"{command} {target}", capsys)
        assert advice in error
        assert "importlib" not in error


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("-A kiosk worker", "Write taskq worker MODULE:APP"),
        ("check --app kiosk:jobs", "Write taskq check MODULE:APP"),
        ("dev -A kiosk", "Write taskq dev MODULE:APP"),
        ("up -A kiosk", "Write taskq up MODULE:APP"),
        ("up kiosk.py", "for example kiosk:app."),
        ("submit -A kiosk add", "Write --app MODULE:APP"),
        ("dev kiosk.py:jobs", "for example kiosk:jobs."),
        ("worker kiosk --reload", "for example kiosk:app."),
    ],
)
def test_nothing_is_started(line: str, advice: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert advice in error_of(line, capsys)


def test_a_django_project_is_told_of_its_command(capsys: pytest.CaptureFixture[str]) -> None:
    assert "manage.py" not in error_of("worker stall", capsys)
    Path("manage.py").touch()
    assert "python manage.py taskq_worker" in error_of("worker stall", capsys)
    assert "python manage.py taskq_worker" in error_of("worker stall:app", capsys)
