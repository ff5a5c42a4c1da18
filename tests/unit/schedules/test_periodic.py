"""`@app.periodic`, and what a worker does with it."""

import os
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import ModuleType
from typing import Any
from zoneinfo import ZoneInfo

import pytest

import taskq
from taskq.app.periodic import Periodic
from taskq.messages.schedules import PutSchedule


def report(day: int = 0) -> None:
    pass


def declared(**options: Any) -> PutSchedule:
    app = taskq.App()
    task = app.task(report)
    assert app.periodic(**options)(task) is task
    (put,) = app.worker_schedules().schedules
    return put


@pytest.mark.lengthy
def test_spellings() -> None:
    assert {declared(every=one).every_ms for one in (90, "1m30s", timedelta(seconds=90))} == {
        90_000
    }
    for zone in ("america/new york", ZoneInfo("America/New_York")):
        assert declared(cron="@daily", timezone=zone).timezone == "America/New_York"
    put = declared(cron="“0\u00a02  * * *”", timezone=UTC)
    assert (put.name, put.cron, put.timezone) == ("report", "0 2 * * *", "UTC")


@pytest.mark.parametrize(
    ("options", "named"),
    [
        ({}, "cron, every"),
        ({"every": 0}, "every"),
        ({"every": "often"}, "every"),
        ({"cron": 5}, "cron"),
        ({"cron": "0 0 31 2 *"}, "day-of-month"),
        ({"every": 1, "tz": "UTC"}, "tz: unknown option"),
        ({"every": 1, "catch_up": True}, "catch_up"),
        ({"every": 1, "name": "a b"}, "name"),
        ({"every": 1, "start": datetime.fromisoformat("2027-01-01")}, "start"),
    ],
)
def test_mistakes_are_named_at_import(options: Any, named: str) -> None:
    with pytest.raises((TypeError, ValueError), match=named):
        declared(**options)


def test_wrong_uses_of_the_decorator() -> None:
    app = taskq.App()
    with pytest.raises(TypeError, match=r"above @app\.task"):
        app.periodic(every=1)(report)
    with pytest.raises(TypeError, match="write cron="):
        app.periodic("@daily")
    task = app.task(report)
    with pytest.raises(ValueError, match="delay"):
        app.periodic(task.options(delay=1), every=1)
    app.periodic(task.s(1), every=1)
    with pytest.raises(ValueError, match="'report' already"):
        app.periodic(task.s(2), every=1)


def test_code_is_as_new_as_the_newest_file_of_its_package(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, secs in (("bakery.tasks", 100), ("bakery.settings", 300), ("brewery", 500)):
        module, file = ModuleType(name), tmp_path / name
        file.touch()
        os.utime(file, (secs, secs))
        module.__file__ = str(file)
        monkeypatch.setitem(sys.modules, name, module)
    command = Periodic(None, 7, "bakery.tasks").declaration(None, {})
    assert (command.app, command.version, command.written_wall_ms) == ("bakery.tasks", "7", 300_000)


def test_two_schedules_of_one_task_need_names() -> None:
    app = taskq.App()
    task = app.task(report)

    def mornings():
        app.periodic(task.s(1), cron="0 7 * * *")

    def evenings():
        app.periodic(task.s(2), cron="0 19 * * *")

    mornings()
    mornings()
    with pytest.raises(ValueError, match="another name="):
        evenings()
    with pytest.raises(ValueError, match="another name="):
        app.periodic(task.s(1), cron="0 8 * * *")
    assert [put.cron for put in app.worker_schedules().schedules] == ["0 7 * * *"]


@pytest.mark.parametrize("cell", ["{}", "def setup():\n    {}\nsetup()"])
def test_a_cell_that_runs_again_replaces_its_schedule(cell: str) -> None:
    app = taskq.App()
    notebook = {"__name__": "notebook", "app": app, "task": app.task(report)}
    for every in (1, 2):
        exec(cell.format(f"app.periodic(task, every={every})"), notebook)
    assert [put.every_ms for put in app.worker_schedules().schedules] == [2000]
