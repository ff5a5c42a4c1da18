"""A long table looks like a short one, and is drawn a hundred times as fast."""

import io
import time
from typing import Any

import pytest
from rich.console import Console
from rich.text import Text

from taskq.cli.terminal import table as tables
from taskq.cli.terminal.table import LongTable

COLUMNS = ("queue", "", "state", "ready", "lease")
ROWS = [
    ("mails", "", Text("ready", style="blue"), "12", "30 s"),
    ("日本", "paused", Text("dead", style="red"), "1,200", "30 s"),
    ("[red]", "", Text("ready", style=""), "0", "2 min"),
]


def drawn(rows: list[tuple[Any, ...]], width: int) -> str:
    screen = Console(file=io.StringIO(), width=width, force_terminal=True, highlight=False)
    made = tables.table(
        "Queues", COLUMNS, rows, numbers=("ready", "lease"), keep=("state",), spare=("lease",)
    )
    screen.print(made, crop=False)
    return screen.file.getvalue()  # type: ignore[attr-defined, no-any-return]


@pytest.mark.parametrize("width", [200, 80, 34, 30])
def test_it_looks_like_a_short_one(monkeypatch: pytest.MonkeyPatch, width: int) -> None:
    monkeypatch.setenv("COLUMNS", str(width))
    short = drawn(ROWS, width)
    monkeypatch.setattr(tables, "ROW_COUNT_MAX", 0)
    assert isinstance(tables.table("t", COLUMNS, ROWS), LongTable)
    assert plain(drawn(ROWS, width)) == plain(short)


def plain(text: str) -> list[str]:
    return Text.from_ansi(text).plain.splitlines()


def test_long_names_go_on_in_the_next_line(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "60")
    monkeypatch.setattr(tables, "ROW_COUNT_MAX", 0)
    name = "".join(str(number % 10) for number in range(200))
    lines = plain(drawn([(name, "", Text("ready"), "1", "30 s")], 60))
    assert "".join(line.split()[0] for line in lines[4:] if line.strip()) == name
    assert max(map(len, lines)) <= 60


def test_ten_thousand_rows_take_no_second(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "200")
    rows = [(f"user-{number}", *ROWS[0][1:]) for number in range(10_000)]
    began = time.process_time()
    assert drawn(rows, 200).count("\n") > 10_000
    assert time.process_time() - began < 1.0
