"""Curves, bars and aligned columns, drawn with characters."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from rich.text import Text

from taskq.cli.terminal.quantity import count_text
from taskq.text.visible import visible_line

BAR_SIZE = 10

_BLOCKS = " ▁▂▃▄▅▆▇█"
_EIGHTHS = " ▏▎▍▌▋▊▉"

Cell = Text | str


class Column(NamedTuple):
    """A column. `size` 0: it takes the width that the others leave."""

    title: str
    size: int
    left: bool = False


def curve(values: Sequence[float], count: int) -> str:
    """The last `count` values as blocks. The largest is a full block. Empty if all are 0."""
    last = list(values)[-count:]
    most = max(last, default=0.0)
    if most <= 0:
        return ""
    full = len(_BLOCKS) - 1
    return "".join(_BLOCKS[max(1, round(one / most * full)) if one else 0] for one in last)


def bar(share: float) -> str:
    """A bar of `BAR_SIZE` columns. It is full for 1 or more, and never empty for more than 0."""
    eighths = round(min(max(share, 0.0), 1.0) * BAR_SIZE * 8)
    if share > 0:
        eighths = max(eighths, 1)
    full, part = divmod(eighths, 8)
    return ("█" * full + (_EIGHTHS[part] if part else "")).ljust(BAR_SIZE)


def short(count: int) -> str:
    """At most six columns: 99,999 in full, then 100k, 1.2M."""
    if count < 100_000:
        return count_text(count)
    if count < 1_000_000:
        return f"{count // 1_000}k"
    sizes = ((10**15, "P"), (10**12, "T"), (10**9, "G"), (10**6, "M"))
    size, unit = next((size, unit) for size, unit in sizes if count >= size)
    return f"{count / size:.1f}{unit}" if count < 100 * size else f"{count // size}{unit}"


def rows_of(
    columns: Sequence[Column],
    rows: Sequence[Sequence[Cell]],
    width: int,
    room: int,
    count: int | None = None,
) -> list[Text]:
    """A line of titles, and a line for each row, at most `room`. If there are more rows, the last
    line says how many. `count`: the number of all rows, if `rows` has only the first `room` of
    them. There are two blanks before each column. A cell that is too long is cut."""
    count = len(rows) if count is None else count
    shown = rows if count <= room else rows[: max(0, room - 1)]
    taken = sum(column.size for column in columns) + 2 * len(columns)
    sizes = [column.size or max(8, width - taken) for column in columns]
    titles = [Text(column.title, style="bold") for column in columns]
    lines = [_line(columns, sizes, row) for row in (titles, *shown)]
    if len(shown) < count:
        lines.append(Text(f"  and {count_text(count - len(shown))} more", style="dim"))
    return lines


def _line(columns: Sequence[Column], sizes: Sequence[int], cells: Sequence[Cell]) -> Text:
    line = Text()
    for column, size, given in zip(columns, sizes, cells, strict=True):
        # `Text`, so that Rich does not take a queue named [red] for markup.
        cell = given.copy() if isinstance(given, Text) else Text(visible_line(given))
        cell.truncate(size, overflow="ellipsis")
        blanks = " " * (size - cell.cell_len)
        line.append("  ")
        line.append_text(cell if column.left else Text(blanks)).append_text(
            Text(blanks) if column.left else cell
        )
    line.rstrip()
    return line
