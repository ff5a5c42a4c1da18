"""Builds the rows of RESULTS.md for `bench.features`."""

from collections.abc import Iterator

from bench.report.lines import Line, compared_line
from bench.report.markdown import Row

# What each load measures, given its count.
_TITLES = {
    "search": "a text search among {:,} tasks",
    "listing": "`taskq tasks --json` for {:,} tasks, without the command's start",
    "table": "`taskq tasks` as a table of {:,} tasks, without the command's start",
    "cancel": "`taskq cancel` with {:,} ids, without the command's start",
    "results": "reading the results of {:,} completed tasks from `app.submit_many`",
    "models": "encoding an argument of {:,} pydantic models",
    "zoned-models": "encoding {:,} models whose datetimes have a named zone",
    "nested-models": "encoding {:,} nested models with unset fields",
    "django": "{:,} Django tasks in a transaction",
}


def lines(row: Row, key: str = "ms", quantity: str = "time") -> Iterator[Line]:
    """Yields a line for each load. `key` is the figure that is compared with other versions."""
    for load, title in _TITLES.items():
        if measured := row["loads"].get(load):
            what = f"{title.format(measured['count'])}; a single node"
            form = "{ms:,.0f} ms, with {cpu_ms:,.0f} ms of CPU time"
            yield compared_line(what, measured["figures"], key, form, quantity=quantity)


def print_figures(row: Row) -> None:
    """Prints each load's figures, and the ratios of its time and CPU time to another version's."""
    for line, cpu_line in zip(lines(row), lines(row, "cpu_ms", "CPU time"), strict=True):
        others = [
            f"{other.system}: {other.figure}; taskq has {other.ratio}, and {cpu.ratio}"
            for other, cpu in zip(line.earlier, cpu_line.earlier, strict=True)
        ]
        print(line.what, line.figure, *others, sep="\n  ", flush=True)
