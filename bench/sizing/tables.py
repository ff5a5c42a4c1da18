"""Renders the tables of docs/operations/sizing.md."""

import re
from collections.abc import Iterator

from bench.report.markdown import Row, head, line, size_text
from bench.report.page import provenance

_ROLES = ("leader", "follower", "worker")
_WORK = {
    "single": "a task, submitted alone",
    "batches": "a task, in batches of 100",
    "single steps": "a step, workflows submitted alone",
    "steps": "a step, 16 workflows at a time",
}
_KEPT = {
    "waiting": "a waiting task",
    "single": "a finished task, submitted alone",
    "batches": "a finished task, from a batch",
    "steps": "a step of a finished workflow",
    "sleeping": "a sleeping workflow",
}
_IDLE = {
    "leader": "leader",
    "follower": "follower",
    "gateway": "gateway (one per node)",
    "worker": "worker with four processes",
}


def with_tables(page: str, row: Row) -> str:
    """The page with new text between each `<!-- measured: NAME -->` and `<!-- end -->`."""
    parts = {"run": [provenance([row])], "work": _work(row), "kept": _kept(row), "idle": _idle(row)}
    return re.sub(
        r"(?s)(<!-- measured: (\w+) -->).*?(<!-- end -->)",
        lambda found: "\n".join([found[1], "", *parts[found[2]], "", found[3]]),
        page,
    )


def _rows(row: Row, titles: dict[str, str]) -> Iterator[tuple[str, str, Row]]:
    for name, title in titles.items():
        for size in sorted(row["loads"], key=int):
            yield title, size_text(int(size)), row["loads"][size][name]


def _work(row: Row) -> Iterator[str]:
    yield from head("processor time for", "size", "rate", *_ROLES, "worker's memory")
    for title, size, one in _rows(row, _WORK):
        times = (f"{one[f'{role}_us']:,.0f} µs" for role in _ROLES)
        yield line(title, size, f"{one['rate']:,.0f}/s", *times, f"{one['worker_mib']:.0f} MiB")


def _kept(row: Row) -> Iterator[str]:
    yield from head(
        "space for", "size", "counted", "on disk", "compacted", "how many", "leader", "follower"
    )
    for title, size, one in _rows(row, _KEPT):
        sizes = (f"{one[f'{name}_size']:,.0f} B" for name in ("counted", "left", "compacted"))
        memory = (f"{one[f'{role}_mib']:.0f} MiB" for role in _ROLES[:2])
        yield line(title, size, *sizes, f"{one['count']:,.0f}", *memory)


def _idle(row: Row) -> Iterator[str]:
    yield from head("idle process", "memory", "share of a core")
    for kind, title in _IDLE.items():
        yield line(
            title, f"{row['idle'][kind]['mib']:.0f} MiB", f"{row['idle'][kind]['cores']:.1%}"
        )
