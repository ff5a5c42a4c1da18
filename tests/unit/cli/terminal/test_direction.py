"""Right-to-left text stays in its own place, and wide characters keep columns aligned."""

import dataclasses
import json
import logging
import re
import unicodedata
from typing import Any

import pytest

from taskq.cli.terminal.output import show
from taskq.cli.terminal.table import table
from taskq.errors import ErrorCode, NotFound
from taskq.text.visible import visible
from taskq.worker.logs.lines import TextLines
from tests.unit.cli.busy_cluster import look, workers
from tests.unit.cli.tasks.made import ID, status
from tests.unit.cli.top.test_top import shown

MARK = "\u200e"
HEBREW = "\u05e9\u05dc\u05d5\u05dd \u05e2\u05d5\u05dc\u05dd"
ARABIC = "\u0637\u0644\u0628 \u0664\u0667"
TURNING = f"\u202e\u2067\u200f\u061c\u2029{HEBREW}"


def assert_contained(text: str) -> None:
    """No directional control is left, and each right-to-left phrase has a mark on both sides, with
    no border of a column between them."""
    assert not re.search("[\u061c\u200f\u2028-\u202e\u2066-\u2069]", text)
    phrases = 0
    for line in text.splitlines():
        pieces = line.split(MARK)
        for place, piece in enumerate(pieces):
            if any(unicodedata.bidirectional(sign) in ("R", "AL", "AN") for sign in piece):
                assert 0 < place < len(pieces) - 1, ascii(line)
                assert "  " not in piece, ascii(line)
                phrases += 1
    assert phrases


def test_neighbours_stay_outside_of_a_phrase() -> None:
    text = visible(f"{HEBREW}  {ARABIC}: 3 dead")
    assert text == f"{MARK}{HEBREW}{MARK}  {MARK}{ARABIC}{MARK}: 3 dead"
    assert visible(text) == text


@pytest.mark.parametrize("width", [44, 160])
def test_tables(width: int, monkeypatch: pytest.MonkeyPatch, capsys: Any) -> None:
    monkeypatch.setenv("COLUMNS", str(width))
    names = [f"{HEBREW} " * 4, TURNING, "任务任务", "e\u0301e\u0301", "a\tb\nc", "plain"]
    rows = [(name, ARABIC, 7) for name in names] + [("x", "y", 7)]
    show(table("Names", ("name", "error", "n"), rows, numbers=("n",)))
    text = capsys.readouterr().out
    assert_contained(text)
    lines = [line.rstrip() for line in text.splitlines() if line.rstrip().endswith(" 7")]
    assert len(lines) == len(rows)
    assert len({sum(map(columns_of, line)) for line in lines}) == 1


def columns_of(sign: str) -> int:
    if unicodedata.category(sign) in ("Mn", "Cf"):
        return 0
    return 2 if unicodedata.east_asian_width(sign) == "W" else 1


def test_commands(fake: Any, taskq: Any) -> None:
    task = status(name=TURNING, reason=TURNING, headers={HEBREW: ARABIC})
    fake.answers |= {"status": task, "dead": [task]}
    assert_contained(taskq("status", str(ID)).stdout)
    assert_contained(taskq("dead", "list").stdout)
    document = taskq("status", str(ID), "--json").stdout
    assert ("\u202e" in document, json.loads(document)["name"]) == (False, TURNING)
    fake.answers["status"] = NotFound(ErrorCode.NOT_FOUND, TURNING)
    assert_contained(taskq("status", str(ID)).stderr)


def test_top() -> None:
    seen = look(workers=[dataclasses.replace(workers()[0], name=TURNING)])
    assert_contained("\n".join(shown(seen, 200)))


def test_the_log_of_a_worker() -> None:
    record = logging.LogRecord("x", 40, "", 0, "%s  %s failed", (TURNING, ARABIC), None)
    assert_contained(TextLines().format(record))
