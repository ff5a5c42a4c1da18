"""`@app.periodic`, and what a worker does with it."""

from __future__ import annotations

import logging
import os
import sys
from datetime import UTC, datetime, timedelta
from logging.handlers import BufferingHandler
from pathlib import Path
from types import ModuleType
from typing import Any
from zoneinfo import ZoneInfo

import pytest

import taskq
from taskq.app.periodic import Periodic
from taskq.messages.schedules import Declared, DeclareSchedules, PutSchedule
from taskq.worker.broker import declaration


def report(day: int = 0) -> None:
    pass


def declared(**options: Any) -> PutSchedule:
    app = taskq.App()
    task = app.task(report)
    assert app.periodic(**options)(task) is task
    (put,) = app.worker_schedules().schedules
    return put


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
        ({"every": 1, "tz": "UTC"}, "tz: there is no such option"),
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
    command = Periodic(None, 7, "bakery.tasks").declaration([], [])
    assert (command.app, command.version, command.written_wall_ms) == ("bakery.tasks", "7", 300_000)


@pytest.mark.parametrize(
    ("count", "code", "tries", "levels"),
    [
        (1, "UNKNOWN_MESSAGE", 3, ["WARNING", "INFO"]),
        (1, "PERMISSION_DENIED", 1, ["ERROR"]),
        (0, "UNKNOWN_MESSAGE", 1, []),
        (0, "NO_LEADER", 3, []),
    ],
)
async def test_a_worker_declares_until_it_has_an_answer(
    count: int, code: str, tries: int, levels: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    log, lines, sent = logging.RootLogger(logging.INFO), BufferingHandler(10), []
    log.addHandler(lines)
    monkeypatch.setattr(declaration, "_log", log)
    monkeypatch.setattr(declaration, "RETRY_SECS", 0)

    async def send(command: DeclareSchedules) -> Declared:
        sent.append(command)
        if len(sent) < 3:
            raise taskq.RequestRefused(code, "no")
        return Declared(False, "", [], [], [])

    await declaration.declare(send, DeclareSchedules("shop", [PutSchedule("s", "q")] * count))
    assert (len(sent), [line.levelname for line in lines.buffer]) == (tries, levels)
