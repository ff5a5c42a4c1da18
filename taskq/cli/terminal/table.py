"""Builds tables that fit the terminal, by hiding the least important columns if necessary.

To "fold" a cell is to wrap its text onto further lines.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import zip_longest
from typing import NamedTuple, TypeGuard

from rich.cells import cell_len
from rich.console import Console, ConsoleOptions, RenderResult
from rich.measure import Measurement
from rich.segment import Segment
from rich.table import Table
from rich.text import Text

from taskq.cli.terminal.output import console
from taskq.text.visible import visible, visible_line

# A column is not folded to less than this width.
FOLD_SIZE_MIN = 16
# The number of spaces between two columns.
_GAP_SIZE = 2
# The total number of spaces at the left and right edges.
_EDGE_SIZE = 2

Cell = str | Text


class _Column(NamedTuple):
    name: str
    cells: Sequence[Cell]
    is_number: bool
    # The column is never folded to less than this width.
    min_width: int


def table(
    title: str,
    columns: Sequence[str],
    rows: Iterable[Sequence[object]],
    *,
    numbers: Sequence[str] = (),
    keep: Sequence[str] = (),
    spare: Sequence[str] = (),
) -> FittedTable:
    """Returns a table that fits the width of the terminal if possible.

    - `numbers`: columns that are right-aligned and never folded.
    - `keep`: other columns that are never folded. If they do not fit, the terminal wraps whole
      lines.
    - `spare`: columns that may be hidden, in this order, if the table is too wide. The caption
      lists the hidden columns. Empty columns are hidden first.
    """
    cells = [[_cell(value) for value in row] for row in rows]
    candidates = []
    for index, name in enumerate(columns):
        column = [row[index] for row in cells]
        min_width = _minimum_width(name, column, no_fold=name in numbers or name in keep)
        candidates.append(_Column(name, column, name in numbers, min_width))
    width = console().width
    chosen, hidden = _choose_columns(candidates, spare, width)
    caption = f" Hidden columns: {', '.join(hidden)}." if hidden else ""
    return FittedTable(title, chosen, _column_widths(chosen, width), caption)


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


def side_by_side(*tables: Table | FittedTable) -> Table:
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


def _column_widths(columns: Sequence[_Column], width: int) -> list[int]:
    """Narrows the widest foldable column repeatedly, until the table fits into `width`."""
    sizes = [max(column.min_width, min(_column_size(column.cells), width)) for column in columns]
    while _total_width(sizes) > width:
        foldable = [
            index for index, column in enumerate(columns) if sizes[index] > column.min_width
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
    columns: Sequence[_Column], spare: Sequence[str], width: int
) -> tuple[list[_Column], list[str]]:
    """Returns the columns to show, and the names of the hidden columns that are not empty."""
    names = [column.name for column in columns]
    indexes = list(range(len(columns)))
    empty = [index for index in indexes if not _column_size(columns[index].cells)]
    for index in [*empty, *map(names.index, spare)]:
        needed_width = _total_width([columns[kept].min_width for kept in indexes])
        if needed_width <= width or len(indexes) == 1:
            break
        if index in indexes:  # A spare column may be empty, and then comes twice.
            indexes.remove(index)
    hidden = [
        name for index, name in enumerate(names) if index not in indexes and index not in empty
    ]
    return [columns[index] for index in indexes], hidden


def _size_of(cell: Cell) -> int:
    """Returns the display width of a cell. Only a `Text` can have several lines."""
    if isinstance(cell, Text):
        return max(map(cell_len, cell.plain.split("\n")))
    return len(cell) if cell.isascii() else cell_len(cell)


def _column_size(cells: Sequence[Cell]) -> int:
    """Returns the display width of the widest cell."""
    measure = len if _are_plain(cells) else _size_of  # `len` is faster.
    return max(map(measure, cells), default=0)


def _are_plain(cells: Sequence[Cell]) -> TypeGuard[Sequence[str]]:
    """Returns whether all cells are ASCII strings without a style."""
    cell_types = set(map(type, cells))
    return cell_types <= {str} and "".join(cells).isascii()  # type: ignore[arg-type]


class FittedTable:
    """A table whose columns have the widths `sizes`, for Rich to print.

    It lays out its own rows, because Rich's `Table` needs 100 µs for each cell.
    """

    def __init__(
        self, title: str, columns: Sequence[_Column], sizes: Sequence[int], caption: str
    ) -> None:
        self._title = title
        self._columns = columns
        self._sizes = sizes
        self._caption = caption
        self._width = _total_width(sizes)

    def __rich_measure__(self, console: Console, options: ConsoleOptions) -> Measurement:
        return Measurement(self._width, self._width)

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        blank_line = Segment(" " * self._width + "\n")
        rule = ("-" if options.ascii_only else "─") * (self._width - _EDGE_SIZE)
        names = [Text(column.name, style="bold") for column in self._columns]
        yield from self._paragraph(console, Text(self._title, style="bold"))
        yield blank_line
        yield from _segments(console, self._row(console, names))
        yield Segment(f" {rule} \n")
        if text := self._simple_lines():
            yield Segment(text)
        else:
            rows = zip(*(column.cells for column in self._columns), strict=True)
            yield from _segments(
                console, (part for row in rows for part in self._row(console, row))
            )
        yield blank_line
        yield from self._paragraph(console, Text(self._caption, style="dim"))

    def _paragraph(self, console: Console, text: Text) -> Iterator[Segment]:
        """Yields the lines of the title or the caption, unless it is empty."""
        if text:
            for line in text.wrap(console, self._width, justify="left"):
                yield from _segments(console, [line, "\n"])

    def _simple_lines(self) -> str:
        """Returns all rows as one string, which is the fast path.

        Returns an empty string if any cell is styled, is not ASCII, or does not fit its column.
        """
        padded = []
        for column, size in zip(self._columns, self._sizes, strict=True):
            cells = column.cells
            if not _are_plain(cells) or _column_size(cells) > size:
                return ""
            pad = str.rjust if column.is_number else str.ljust
            padded.append([pad(cell, size) for cell in cells])
        return "".join([f" {'  '.join(row)} \n" for row in zip(*padded, strict=True)])

    def _row(self, console: Console, row: Sequence[Cell]) -> Iterator[Cell]:
        """Yields the cells of a row and the spaces around them, over as many lines as needed."""
        folded = [_lines_of(console, *pair) for pair in zip(row, self._sizes, strict=True)]
        for line in zip_longest(*folded, fillvalue=""):
            for cell, column, size in zip(line, self._columns, self._sizes, strict=True):
                blanks = " " * (size - _size_of(cell))
                yield f" {blanks}" if column.is_number else " "
                yield cell
                yield " " if column.is_number else f"{blanks} "
            yield "\n"


def _lines_of(console: Console, cell: Cell, size: int) -> Iterable[Cell]:
    """Folds a cell to the width `size`, between its words if possible."""
    has_lines = isinstance(cell, Text) and "\n" in cell
    if _size_of(cell) <= size and not has_lines:
        return (cell,)
    return _text(cell).wrap(console, size, overflow="fold")


def _segments(console: Console, parts: Iterable[Cell]) -> Iterator[Segment]:
    """Converts texts to segments. Consecutive texts without a style share one, which is faster."""
    plain: list[str] = []
    for part in parts:
        if isinstance(part, str):
            plain.append(part)
        elif part.style or part.spans:
            yield Segment("".join(plain))
            plain.clear()
            if part.spans:
                yield from part.render(console)
            else:
                yield Segment(part.plain, console.get_style(part.style))
        else:
            plain.append(part.plain)
    yield Segment("".join(plain))
