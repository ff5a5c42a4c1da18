"""Lists the benchmarks of `make bench-all`, each with its command and its file of results."""

from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from bench.peers.installed import ENVIRONMENT
from bench.report import alone, compared, features, overload, speed
from bench.report.lines import Line
from bench.report.markdown import Row


class Part(NamedTuple):
    """One command and its results."""

    name: str
    # The arguments of `python -m`.
    command: str
    # About how long it takes on two cores.
    minutes: float
    # Its results are the rows of `results/FILE.jsonl` that have these `fields`.
    file: str
    fields: Row
    # Makes its lines of RESULTS.md from these rows. None if it writes a page of its own.
    lines: Callable[..., Iterable[Line]] | None

    def rows(self, results: Mapping[str, list[Row]], version: str) -> list[Row]:
        """Its results that count for this version.

        A release counts its own results and those of its development builds. A development version
        counts all, so that a figure stays until it is measured again.
        """
        return [
            row
            for row in results.get(self.file, ())
            if self.fields.items() <= row.items()
            and (".dev" in version or release_of(row["version"]) == version)
        ]


def release_of(version: str) -> str:
    """0.3.0 for 0.3.0.dev0."""
    return version.partition(".dev")[0]


def _table(file: str, name: str, minutes: float, lines: Callable[[Row], Iterable[Line]]) -> Part:
    return Part(name, f"bench.{file} --only {name}", minutes, file, {"part": name}, lines)


def _whole(name: str, minutes: float, lines: Callable[[Row], Iterable[Line]] | None) -> Part:
    return Part(name, f"bench.{name}", minutes, name, {}, lines)


def _backlog(name: str, minutes: float, tasks: int, size: int, queues: int) -> Part:
    fields = {"tasks": tasks, "size": size, "queues": queues}
    options = " ".join(f"--{option} {value}" for option, value in fields.items())
    return Part(name, f"bench.backlog {options}", minutes, "backlog", fields, alone.backlog)


def _stalls(ids: str) -> Part:
    return Part(
        f"stalls-{ids}", f"bench.stalls --ids {ids}", 1, "stalls", {"ids": ids}, alone.stalls
    )


def _schedules(name: str, minutes: float, lines: Callable[[Row], Iterable[Line]]) -> Part:
    return Part(name, f"bench.schedules {name}", minutes, "schedules", {"experiment": name}, lines)


# In the order of the page.
PARTS = (
    _table("peers", "batches", 3, compared.batches),
    _table("speed", "aged", 5, speed.aged),
    _table("peers", "submits", 2, compared.submits),
    _table("peers", "plain", 0.5, compared.plain),
    Part("workers", f"bench.workers --theirs {ENVIRONMENT}", 2.5, "workers", {}, compared.workers),
    _whole("preload", 2, compared.preload),
    _table("workflows", "steps", 1.5, compared.steps),
    _table("workflows", "fan-out", 3, compared.fan_out),
    _table("workflows", "talking", 1, compared.talking),
    _table("speed", "asks", 2, speed.asks),
    _table("speed", "children", 6, speed.children),
    _table("speed", "batches-10k", 3, speed.batches_10k),
    _table("speed", "batches-10k-backlog", 4, speed.batches_10k_backlog),
    _table("speed", "batches-100k", 3, speed.batches_100k),
    _table("speed", "many-queues", 4, speed.many_queues),
    _table("speed", "one-at-a-time", 1, speed.one_at_a_time),
    _table("speed", "catch-up", 2, speed.catch_up),
    _table("speed", "imports", 0.5, speed.imports),
    _table("speed", "idle", 0.5, speed.idle),
    Part("further", "bench.peers --further", 3, "peers", {"part": "further"}, alone.further),
    Part("loads", "bench", 3.5, "results", {}, alone.loads),
    _whole("overload", 9, overload.lines),
    _whole("where", 1, alone.where),
    _whole("flow", 1, alone.flow),
    _whole("rest", 1.5, alone.rest),
    _whole("tenants", 1, alone.tenants),
    _table("workflows", "waits", 1, alone.waits),
    _table("workflows", "sleepers", 6, alone.sleepers),
    _whole("output", 1.5, alone.output),
    _whole("readers", 1.5, alone.readers),
    _backlog("backlog", 10, 10_000_000, 100, 1),
    _backlog("backlog-1k", 3, 1_000_000, 1024, 1),
    _backlog("backlog-queues", 3, 1_000_000, 100, 1_000),
    _backlog("backlog-queues-1k", 4, 1_000_000, 1024, 1_000),
    _whole("listing", 1, alone.listing),
    _whole("search", 4, alone.search),
    _whole("features", 1.5, features.lines),
    _stalls("uuid7"),
    _stalls("uuid4"),
    _whole("backup", 2, alone.backup),
    _schedules("burst", 0.5, alone.burst),
    _schedules("kills", 1.5, alone.kills),
    _whole("outbox", 1.5, alone.outbox),
    _whole("telemetry", 1, alone.telemetry),
    Part("celery", "bench.celery_brokers", 3, "celery", {}, None),
    _whole("sizing", 3, None),
)
