"""Tables that fit the terminal. If there is no room, the least important columns are left out.

This module decides which columns are drawn; Rich divides the width among them.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Sequence
from typing import Any, TypeGuard

from rich import box
from rich.cells import cell_len, chop_cells
from rich.console import Console, ConsoleOptions
from rich.segment import Segment
from rich.table import Table
from rich.text import Text

from taskq.cli.terminal.output import console
from taskq.text.visible import visible, visible_line

# A column whose cells may be folded is never narrower than this, if they need the width.
FOLD_SIZE_MIN = 16
# Rich takes about a second for this many rows.
ROW_COUNT_MAX = 500
# Blanks between two columns, and at both ends.
_GAP_SIZE = 2
_EDGE_SIZE = 2


# Lines that Rich draws above the rows: title, blank, names of the columns, rule.
_HEAD_COUNT = 4

Cell = str | Text


def table(
    title: str,
    columns: Sequence[str],
    rows: Iterable[Sequence[Any]],
    *,
    numbers: Sequence[str] = (),
    keep: Sequence[str] = (),
    spare: Sequence[str] = (),
) -> Table | LongTable:
    """A table, at most as wide as the terminal.

    - `numbers`: columns that are aligned right. They are never folded.
    - `keep`: other columns that are never folded. If the terminal is too narrow for them, it wraps
      the lines.
    - `spare`: columns that are left out if there is no room, in this order. The caption names them.
      Empty columns are left out first.
    """
    cells = [[_cell(one) for one in row] for row in rows]
    long = len(cells) > ROW_COUNT_MAX
    firm = {*numbers, *keep}
    needs = [
        _needed(name, [row[place] for row in cells], name in firm)
        for place, name in enumerate(columns)
    ]
    width = console().width
    chosen, missed = _chosen(columns, cells, needs, spare, width)
    drawn = Table(
        title=title, title_justify="left", title_style="bold", box=box.SIMPLE_HEAD,
        pad_edge=False, padding=(0, 1, 0, 0), caption_justify="left", caption_style="dim",
    )  # fmt: skip
    if missed:
        drawn.caption = Text(f" Hidden columns: {', '.join(missed)}.")
    for place in chosen:
        name = columns[place]
        drawn.add_column(
            name,
            justify="right" if name in numbers else "left",
            no_wrap=name in firm,
            min_width=needs[place],
            overflow="fold",
        )
    shown = [[row[place] for place in chosen] for row in cells]
    if long:
        firm_places = {place for place, one in enumerate(chosen) if columns[one] in firm}
        return LongTable(drawn, shown, _sizes(shown, drawn, firm_places, width))
    for row in shown:
        drawn.add_row(*map(_text, row))
    needed = _width([needs[place] for place in chosen])
    if needed > width:
        drawn.width = needed
    return drawn


def pairs(title: str, rows: Iterable[tuple[str, Any]]) -> Table:
    """A table of names and values, without a head. Rows with an empty value are left out."""
    drawn = Table(
        title=title, title_justify="left", title_style="bold", box=None, show_header=False,
        pad_edge=False, padding=(0, 2, 0, 0),
    )  # fmt: skip
    drawn.add_column(style="dim", no_wrap=True)
    drawn.add_column(overflow="fold")
    for name, value in rows:
        if str(value) != "":
            drawn.add_row(_text(name), _text(value))
    return drawn


def side_by_side(*tables: Table | LongTable) -> Table:
    """Narrow tables in one row."""
    grid = Table.grid(padding=(0, 6, 0, 0))
    grid.add_row(*tables)
    return grid


def _cell(value: Any) -> Cell:
    """A cell's text as it is shown, so that its width is right."""
    if isinstance(value, Text):
        return value
    text = str(value)
    return text if text.isascii() and text.isprintable() else visible_line(text)


def _text(value: Any) -> Text:
    """The value as `Text`, so that Rich does not take a queue named [red] for markup."""
    return value if isinstance(value, Text) else Text(visible(str(value)))


def _sizes(
    rows: Sequence[Sequence[Cell]], drawn: Table, firm: Container[int], width: int
) -> list[int]:
    """The widths of the columns of a long table. If there is no room for all cells, the widest
    column that may be folded gets narrower."""
    sizes = [
        max(column.min_width or 0, _column_size(cells))
        for column, cells in zip(drawn.columns, zip(*rows, strict=True), strict=True)
    ]
    while _width(sizes) > width:
        foldable = [
            place
            for place, column in enumerate(drawn.columns)
            if place not in firm and sizes[place] > (column.min_width or 0)
        ]
        if not foldable:
            break
        sizes[max(foldable, key=sizes.__getitem__)] -= 1
    return sizes


def _needed(name: str, cells: Sequence[Cell], firm: bool) -> int:
    """The smallest useful width of a column."""
    size = _column_size(cells)
    if not firm:
        size = min(size, FOLD_SIZE_MIN)
    return max(size, cell_len(name))


def _width(needs: Sequence[int]) -> int:
    return sum(needs) + _GAP_SIZE * (len(needs) - 1) + _EDGE_SIZE


def _chosen(
    columns: Sequence[str],
    cells: Sequence[Sequence[Cell]],
    needs: Sequence[int],
    spare: Sequence[str],
    width: int,
) -> tuple[list[int], list[str]]:
    """The places of the columns that are drawn, and the names of columns with content that are left
    out."""
    places = list(range(len(columns)))
    empty = [place for place in places if not _column_size([row[place] for row in cells])]
    droppable = [*empty, *(columns.index(name) for name in spare)]
    for place in droppable:
        if _width([needs[one] for one in places]) <= width or len(places) == 1:
            break
        if place in places:
            places.remove(place)
    missed = [
        name for place, name in enumerate(columns) if place not in places and place not in empty
    ]
    return places, missed


def _size_of(cell: Cell) -> int:
    """The width of a cell on the terminal."""
    if isinstance(cell, Text):
        return cell.cell_len
    return len(cell) if cell.isascii() else cell_len(cell)


def _column_size(cells: Sequence[Cell]) -> int:
    """The width of the widest cell on the terminal."""
    return max(map(len if _are_plain(cells) else _size_of, cells), default=0)


def _are_plain(cells: Sequence[Cell]) -> TypeGuard[Sequence[str]]:
    return {*map(type, cells)} <= {str} and "".join(cells).isascii()  # type: ignore[arg-type]


class LongTable:
    """Draws the rows of a long table without Rich, which takes 100 µs for each cell.

    Rich still draws the title and head of `table`, which has no rows of its own, so that a long
    table looks like a short one. `sizes`: the widths of the columns. A cell that is wider than its
    column continues in the next line.
    """

    def __init__(self, table: Table, rows: Sequence[Sequence[Cell]], sizes: Sequence[int]) -> None:
        self._table = table
        self._rows = rows
        self._sizes = sizes
        for column, size in zip(table.columns, sizes, strict=True):
            column.width = size
        table.add_row(*[""] * len(sizes))
        table.width = sum(sizes) + 2 * len(sizes)

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> Iterator[Segment]:
        wide = options.update(width=max(options.max_width, self._table.width or 0))
        lines = console.render_lines(self._table, wide, pad=False)
        yield from _joined(lines[:_HEAD_COUNT])
        simple = self._simple_lines()
        if simple:
            yield Segment(simple)
        plain: list[str] = []  # pieces without a style, which are drawn together
        for row in () if simple else self._rows:
            for piece in self._drawn(row):
                if isinstance(piece, str):
                    plain.append(piece)
                else:
                    yield Segment("".join(plain))
                    yield Segment(piece.plain, console.get_style(piece.style))
                    plain.clear()
        yield Segment("".join(plain))
        yield from _joined(lines[_HEAD_COUNT + 1 :])

    def _simple_lines(self) -> str:
        """All lines at once. Empty if a cell has a style or wide characters, or does not fit."""
        padded = []
        for column, size, cells in zip(
            self._table.columns, self._sizes, zip(*self._rows, strict=True), strict=True
        ):
            if not _are_plain(cells) or max(map(len, cells)) > size:
                return ""
            pad = str.rjust if column.justify == "right" else str.ljust
            padded.append([pad(cell, size) for cell in cells])
        return "".join([f" {'  '.join(row)} \n" for row in zip(*padded, strict=True)])

    def _drawn(self, row: Sequence[Cell]) -> Iterator[Cell]:
        """The pieces of a row. Each cell with a style is a piece of its own."""
        rests = [""] * len(row)
        edge = " "
        for place, cell in enumerate(row):
            size, length = self._sizes[place], _size_of(cell)
            if length > size:
                cell, *more = chop_cells(str(cell), size)
                rests[place], length = "".join(more), _size_of(cell)
            blanks = " " * (size - length)
            yield edge
            if self._table.columns[place].justify == "right":
                yield blanks
                blanks = ""
            yield cell if isinstance(cell, str) or cell.style else cell.plain
            edge = blanks + "  "
        yield edge[:-1] + "\n"
        if any(rests):
            yield from self._drawn(rests)


def _joined(lines: Sequence[Sequence[Segment]]) -> Iterator[Segment]:
    for line in lines:
        yield from line
        yield Segment.line()
