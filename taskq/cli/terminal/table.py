"""Builds tables that fit the terminal, by hiding the least important columns if necessary.

This module chooses the columns, and the Rich library divides the width among them. To "fold" a cell
is to wrap its text onto further lines.
"""

from collections.abc import Container, Iterable, Iterator, Sequence
from typing import TypeGuard

from rich import box
from rich.cells import cell_len, chop_cells
from rich.console import Console, ConsoleOptions
from rich.segment import Segment
from rich.table import Table
from rich.text import Text

from taskq.cli.terminal.output import console
from taskq.text.visible import visible, visible_line

# A column is not folded to less than this width.
FOLD_SIZE_MIN = 16
# A table with more rows uses the faster `LongTable`. Rich needs about a second for this many rows.
ROW_COUNT_MAX = 500
# The number of spaces between two columns.
_GAP_SIZE = 2
# The total number of spaces at the left and right edges.
_EDGE_SIZE = 2
# The number of lines above the rows: the title, a blank line, the column names and a rule.
_HEAD_COUNT = 4

Cell = str | Text


def table(
    title: str,
    columns: Sequence[str],
    rows: Iterable[Sequence[object]],
    *,
    numbers: Sequence[str] = (),
    keep: Sequence[str] = (),
    spare: Sequence[str] = (),
) -> Table | LongTable:
    """Returns a table that fits the width of the terminal if possible.

    - `numbers`: columns that are right-aligned and never folded.
    - `keep`: other columns that are never folded. If they do not fit, the terminal wraps whole
      lines.
    - `spare`: columns that may be hidden, in this order, if the table is too wide. The caption
      lists the hidden columns. Empty columns are hidden first.
    """
    cells = [[_cell(value) for value in row] for row in rows]
    is_long = len(cells) > ROW_COUNT_MAX
    no_fold = {*numbers, *keep}
    min_widths = [
        _minimum_width(name, [row[index] for row in cells], name in no_fold)
        for index, name in enumerate(columns)
    ]
    width = console().width
    chosen, hidden = _choose_columns(columns, cells, min_widths, spare, width)
    rich_table = Table(
        title=title,
        title_justify="left",
        title_style="bold",
        box=box.SIMPLE_HEAD,
        pad_edge=False,
        padding=(0, 1, 0, 0),
        caption_justify="left",
        caption_style="dim",
    )
    if hidden:
        rich_table.caption = Text(f" Hidden columns: {', '.join(hidden)}.")
    for index in chosen:
        name = columns[index]
        rich_table.add_column(
            name,
            justify="right" if name in numbers else "left",
            no_wrap=name in no_fold,
            min_width=min_widths[index],
            overflow="fold",
        )
    shown = [[row[index] for index in chosen] for row in cells]
    if is_long:
        names = [columns[index] for index in chosen]
        fixed_indexes = {index for index, name in enumerate(names) if name in no_fold}
        return LongTable(rich_table, shown, _column_widths(shown, rich_table, fixed_indexes, width))
    for row in shown:
        rich_table.add_row(*map(_text, row))
    needed = _total_width([min_widths[index] for index in chosen])
    if needed > width:
        rich_table.width = needed  # Exceed the terminal's width rather than squeeze the columns.
    return rich_table


def pairs(title: str, rows: Iterable[tuple[str, object]]) -> Table:
    """Returns a two-column table of names and values. Rows with an empty value are omitted."""
    rich_table = Table(
        title=title,
        title_justify="left",
        title_style="bold",
        box=None,
        show_header=False,
        pad_edge=False,
        padding=(0, 2, 0, 0),
    )
    rich_table.add_column(style="dim", no_wrap=True)
    rich_table.add_column(overflow="fold")
    for name, value in rows:
        if str(value) != "":
            rich_table.add_row(_text(name), _text(value))
    return rich_table


def side_by_side(*tables: Table | LongTable) -> Table:
    """Returns a grid that places narrow tables next to each other."""
    grid = Table.grid(padding=(0, 6, 0, 0))
    grid.add_row(*tables)
    return grid


def _cell(value: object) -> Cell:
    """Converts a value to a cell. Control characters are escaped now, as that affects the width."""
    if isinstance(value, Text):
        return value
    text = str(value)
    return text if text.isascii() and text.isprintable() else visible_line(text)


def _text(value: object) -> Text:
    """Wraps a value in `Text`, so that Rich does not interpret a name like "[red]" as markup."""
    return value if isinstance(value, Text) else Text(visible(str(value)))


def _column_widths(
    rows: Sequence[Sequence[Cell]], rich_table: Table, no_fold: Container[int], width: int
) -> list[int]:
    """Returns the column widths of a long table.

    The widest foldable column is narrowed repeatedly until the table fits into `width`.
    """
    cells_by_column = zip(*rows, strict=True)
    sizes = [
        max(column.min_width or 0, _column_size(cells))
        for column, cells in zip(rich_table.columns, cells_by_column, strict=True)
    ]
    while _total_width(sizes) > width:
        foldable = [
            index
            for index, column in enumerate(rich_table.columns)
            if index not in no_fold and sizes[index] > (column.min_width or 0)
        ]
        if not foldable:
            break
        widest = max(foldable, key=sizes.__getitem__)
        sizes[widest] -= 1
    return sizes


def _minimum_width(name: str, cells: Sequence[Cell], no_fold: bool) -> int:
    """Returns the smallest width at which a column is still readable."""
    size = _column_size(cells)
    if not no_fold:
        size = min(size, FOLD_SIZE_MIN)
    return max(size, cell_len(name))


def _total_width(widths: Sequence[int]) -> int:
    return sum(widths) + _GAP_SIZE * (len(widths) - 1) + _EDGE_SIZE


def _choose_columns(
    columns: Sequence[str],
    cells: Sequence[Sequence[Cell]],
    min_widths: Sequence[int],
    spare: Sequence[str],
    width: int,
) -> tuple[list[int], list[str]]:
    """Returns the indexes of the columns to show, and the names of hidden non-empty columns."""
    indexes = list(range(len(columns)))
    empty = [index for index in indexes if not _column_size([row[index] for row in cells])]
    droppable = [*empty, *(columns.index(name) for name in spare)]
    for index in droppable:
        needed_width = _total_width([min_widths[kept] for kept in indexes])
        if needed_width <= width or len(indexes) == 1:
            break
        if index in indexes:  # An empty spare column is in `droppable` twice.
            indexes.remove(index)
    hidden = [
        name for index, name in enumerate(columns) if index not in indexes and index not in empty
    ]
    return indexes, hidden


def _size_of(cell: Cell) -> int:
    """Returns the display width of a cell."""
    if isinstance(cell, Text):
        return cell.cell_len
    return len(cell) if cell.isascii() else cell_len(cell)


def _column_size(cells: Sequence[Cell]) -> int:
    """Returns the display width of the widest cell."""
    measure = len if _are_plain(cells) else _size_of  # `len` is faster.
    return max(map(measure, cells), default=0)


def _are_plain(cells: Sequence[Cell]) -> TypeGuard[Sequence[str]]:
    """Returns whether all cells are ASCII strings without a style."""
    cell_types = set(map(type, cells))
    return cell_types <= {str} and "".join(cells).isascii()  # type: ignore[arg-type]


class LongTable:
    """Draws the rows of a long table directly, because Rich needs 100 µs per cell.

    `table` has the columns but no rows. Rich still draws its title and header, so that long and
    short tables look alike. `sizes` contains the column widths. A cell that is wider than its
    column continues on the next line.
    """

    def __init__(self, table: Table, rows: Sequence[Sequence[Cell]], sizes: Sequence[int]) -> None:
        self._table = table
        self._rows = rows
        self._sizes = sizes
        for column, size in zip(table.columns, sizes, strict=True):
            column.width = size
        # Rich draws this placeholder row, which `__rich_console__` replaces with the real rows.
        table.add_row(*[""] * len(sizes))
        # n columns have n - 1 gaps of two spaces, and two edges of one space: 2n spaces in all.
        table.width = sum(sizes) + 2 * len(sizes)

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> Iterator[Segment]:
        wide = options.update(width=max(options.max_width, self._table.width or 0))
        lines = console.render_lines(self._table, wide, pad=False)
        yield from _joined(lines[:_HEAD_COUNT])
        fast_path_text = self._simple_lines()
        if fast_path_text:
            yield Segment(fast_path_text)  # This text contains all rows.
        remaining_rows = () if fast_path_text else self._rows
        plain: list[str] = []  # Consecutive unstyled pieces, which are merged into one segment.
        for row in remaining_rows:
            for piece in self._row_pieces(row):
                if isinstance(piece, str):
                    plain.append(piece)
                else:
                    yield Segment("".join(plain))
                    yield Segment(piece.plain, console.get_style(piece.style))
                    plain.clear()
        yield Segment("".join(plain))
        yield from _joined(lines[_HEAD_COUNT + 1 :])  # Everything below the placeholder row.

    def _simple_lines(self) -> str:
        """Returns all rows as one string, which is the fast path.

        Returns an empty string if any cell is styled, is not ASCII, or does not fit its column.
        """
        padded = []
        cells_by_column = zip(*self._rows, strict=True)
        for column, size, cells in zip(
            self._table.columns, self._sizes, cells_by_column, strict=True
        ):
            if not _are_plain(cells) or max(map(len, cells)) > size:
                return ""
            pad = str.rjust if column.justify == "right" else str.ljust
            padded.append([pad(cell, size) for cell in cells])
        return "".join([f" {'  '.join(row)} \n" for row in zip(*padded, strict=True)])

    def _row_pieces(self, row: Sequence[Cell]) -> Iterator[Cell]:
        """Yields the cells of a row and the spaces between them, over as many lines as needed."""
        overflow = [""] * len(row)  # The text of each cell that must continue on the next line.
        gap = " "  # The spaces to write before the next cell.
        for index, cell in enumerate(row):
            size = self._sizes[index]
            length = _size_of(cell)
            if length > size:
                cell, *remainder = chop_cells(str(cell), size)
                overflow[index] = "".join(remainder)
                length = _size_of(cell)
            blanks = " " * (size - length)
            yield gap
            if self._table.columns[index].justify == "right":
                yield blanks
                blanks = ""
            if isinstance(cell, str) or cell.style:
                yield cell
            else:
                yield cell.plain  # The caller can merge plain strings.
            gap = blanks + "  "  # A left-aligned cell's padding, then the gap between columns.
        yield gap[:-1] + "\n"  # The right edge has one space instead of two.
        if any(overflow):
            yield from self._row_pieces(overflow)


def _joined(lines: Sequence[Sequence[Segment]]) -> Iterator[Segment]:
    for line in lines:
        yield from line
        yield Segment.line()
