"""The picture of `taskq top`: lines for a terminal of a given width and height.

    title, and a sentence that sums it up
    tasks by state    rates per second, with curves
    members           one row each
    queues, workers   the busiest first; the others are counted

Pure: the same look, rates and size give the same picture.
"""

from __future__ import annotations

import textwrap
from collections.abc import Callable, Sequence
from heapq import nsmallest
from typing import NamedTuple

from rich.text import Text

from taskq.cli.members.cluster import leader_text, verdict
from taskq.cli.queues.stats import by_state
from taskq.cli.terminal.graph import BAR_SIZE, Cell, Column, bar, curve, rows_of, short
from taskq.cli.terminal.quantity import count_text, size_text
from taskq.cli.top.top_look import RATES, Look, Rates
from taskq.client.views import QueueStatus, WorkerStatus
from taskq.quorum import voters
from taskq.results import ClusterStatus, MemberRole, MemberView, Stats, WaitCode
from taskq.text.duration import duration_text

WIDTH_MIN = 60
CURVE_SIZE = 20
SENTENCE_LINES_MAX = 3
# On a wide terminal, tables with few columns stay this narrow.
MEMBERS_WIDTH_MAX = 100
# From this width on, the queues have room for a column of suspended workflows.
_SUSPENDED_WIDTH_MIN = 76

STATES = ("ready", "scheduled", "retrying", "leased", "dead")
_LABELS = {"leased": "running", "leases_lost": "leases lost"}
_RATE_STYLES = {"failed": "yellow", "leases_lost": "red"}
# Why a queue's tasks wait, if somebody can do something about it: as long as a bar at most.
_REASONS = {
    WaitCode.NO_WORKER.value: "no worker",
    WaitCode.DISK_FULL.value: "disk full",
    WaitCode.UNKNOWN_NAME.value: "not known",
    WaitCode.BLOCKED.value: "blocked",
    WaitCode.LANE_FULL.value: "lane full",
    WaitCode.LANE_RATE_USED.value: "lane rate",
    WaitCode.LIMIT_FULL.value: "limit full",
    WaitCode.RATE_USED.value: "rate used",
    WaitCode.LIMIT_CLOSED.value: "closed",
    WaitCode.KEY_HELD.value: "key held",
    WaitCode.STEPS_FULL.value: "steps full",
    WaitCode.RESERVED.value: "reserved",
}
_ROLE_STYLES = {
    MemberRole.LEADER.value: "bold green",
    MemberRole.FOLLOWER.value: "green",
    MemberRole.UNREACHABLE.value: "bold red",
}


class Picture(NamedTuple):
    """The content of a picture: a look, the rates, and the `time` of day and `interval` as text."""

    look: Look
    rates: Rates
    time: str
    interval: str


def frame(picture: Picture, width: int, height: int) -> list[Text]:
    """At most `height` lines, each at most `width` wide. A `width` below `WIDTH_MIN` counts as
    that."""
    width = max(width, WIDTH_MIN)
    look = picture.look
    lines = _head(picture, width)
    if look.stats is not None:
        lines += [Text(), *_tasks(look.stats, picture.rates)]
    if look.status is not None:
        lines += [Text(), *_members(look.status, width)]
    if look.stats is not None:
        # Each of the two tables has a blank line, a line of titles, and at least one row.
        room = max(2, height - len(lines) - 4)
        queue_room = max(1, min(len(look.queues), max(room - room // 2, room - len(look.workers))))
        lines += [Text(), *_queues(look, width, queue_room)]
        lines += [Text(), *_workers(look.workers, width, room - queue_room)]
    for line in lines:
        line.truncate(width, overflow="ellipsis")
        # On an even narrower terminal a line is cut, not wrapped, so that the others keep their
        # places.
        line.no_wrap, line.overflow = True, "crop"
    return lines[:height]


# --- what matters ---------------------------------------------------------------------------------


def _head(picture: Picture, width: int) -> list[Text]:
    look, status = picture.look, picture.look.status
    title = Text().append("taskq top", style="bold")
    if status is not None:
        title.append("  cluster ", style="dim").append(status.cluster_id[:8] or "being founded")
        title.append("  leader ", style="dim")
        title.append(leader_text(status), style="bold green" if status.leader else "bold red")
        title.append("  term ", style="dim").append(str(status.term))
    right = f"every {picture.interval}  {picture.time}"
    title.append(" " * max(2, width - title.cell_len - len(right))).append(right, style="dim")
    if look.trouble or status is None:
        return [title, *_wrapped(look.trouble, "bold red", width)]
    members = [MemberView(*member) for member in status.members]
    whole = all(
        member.role in (MemberRole.LEADER.value, MemberRole.FOLLOWER.value)
        for member in voters(members)
    )
    style = "bold red" if not status.leader else "green" if whole else "yellow"
    return [title, *_wrapped(verdict(status, members), style, width)]


def _wrapped(text: str, style: str, width: int) -> list[Text]:
    lines = textwrap.wrap(text, width, max_lines=SENTENCE_LINES_MAX, placeholder=" …")
    return [Text(line, style=style) for line in lines]


def _tasks(stats: Stats, rates: Rates) -> list[Text]:
    """States on the left, rates on the right, row by row."""
    lines, counts = [], by_state(stats)
    for state, name in zip(STATES, RATES, strict=True):
        line = _state(state, counts.get(state, 0))
        line.append(f"      {_LABELS.get(name, name):<11}", style="dim")
        now = rates.now.get(name)
        style = _RATE_STYLES.get(name, "bold")
        line.append(f"{'-' if now is None else _rate_text(now):>9}", style=style if now else "dim")
        line.append(" /s  ", style="dim")
        past = rates.curves[name]
        if len(past) > 1:  # a single block shows no change
            line.append(curve(past, CURVE_SIZE), style=_RATE_STYLES.get(name, "cyan"))
        lines.append(line)
    return [*lines, _state("suspended", stats.suspended)] if stats.suspended else lines


def _state(state: str, count: int) -> Text:
    style = "red" if state == "dead" and count else ""
    line = Text().append(f"  {_LABELS.get(state, state):<10}", style="dim")
    return line.append(f"{count_text(count):>13}", style=style)


def _rate_text(rate: float) -> str:
    return f"{rate:.1f}" if 0 < rate < 100 else f"{rate:,.0f}"


# --- tables ---------------------------------------------------------------------------------------


def _members(status: ClusterStatus, width: int) -> list[Text]:
    columns = [Column("member", 0, left=True), Column("role", 11, left=True)]
    columns += [Column("applied", 12), Column("lag", 7), Column("heard", 7)]
    columns += [Column("free", 9), Column("log", 9)]
    rows: list[Sequence[Cell]] = [
        (
            member.node_id,
            Text(member.role, style=_ROLE_STYLES.get(member.role, "yellow")),
            _known(member.applied_index, count_text),
            _known(member.lag, count_text),
            _known(member.heard_ms_ago, lambda ms: _brief(ms / 1000)),
            _known(member.free_bytes, size_text),
            _known(member.log_bytes, size_text),
        )
        for member in (MemberView(*one) for one in status.members)
    ]
    return rows_of(columns, rows, min(width, MEMBERS_WIDTH_MAX), len(rows))


def _brief(secs: float) -> str:
    """A duration in its larger unit alone."""
    return " ".join(duration_text(round(secs, 1) if secs > 1 else secs).split()[:2])


def _known(value: int | None, as_text: Callable[[int], str]) -> str:
    return "" if value is None else as_text(value)


def depth(queue: QueueStatus) -> int:
    """The number of tasks in a queue that wait for a worker or for their time."""
    return queue.ready + queue.scheduled - queue.suspended + queue.retrying


def _queues(look: Look, width: int, room: int) -> list[Text]:
    """The queues, the deepest first. In place of the bar stands why the tasks wait, unless the
    workers are just busy."""
    queues = look.queues
    if not queues:
        return [Text("  queue", style="bold"), Text("  none yet", style="dim")]
    has_room = width >= _SUSPENDED_WIDTH_MIN
    suspended = ("susp.",) if has_room and any(queue.suspended for queue in queues) else ()
    names = ("high", "normal", "low", "sched.", *suspended, "running", "dead")
    columns = [Column("queue", 0, left=True), Column("waiting", BAR_SIZE, left=True)]
    columns += [Column(name, max(6, len(name))) for name in names]
    ordered = nsmallest(room, queues, key=lambda queue: (-depth(queue), -queue.leased, queue.name))
    deepest = max(depth(ordered[0]), 1)
    rows: list[Sequence[Cell]] = []
    for queue in ordered:
        name = Text().append("paused " if queue.paused else "", style="yellow").append(queue.name)
        waiting = Text(bar(depth(queue) / deepest), style="blue")
        if not queue.paused and look.reasons.get(queue.name) in _REASONS:
            waiting = Text(_REASONS[look.reasons[queue.name]], style="red")
        later = [depth(queue) - queue.ready, *(queue.suspended for _ in suspended)]
        counts = (queue.ready_high, queue.ready_normal, queue.ready_low, *later, queue.leased)
        cells = [Text(short(count), style="" if count else "dim") for count in counts]
        dead = Text(short(queue.dead), style="red" if queue.dead else "dim")
        rows.append((name, waiting, *cells, dead))
    return rows_of(columns, rows, width, room, len(queues))


def _workers(workers: Sequence[WorkerStatus], width: int, room: int) -> list[Text]:
    """The workers, the busiest first."""
    if not workers:
        return [Text("  worker", style="bold"), Text("  none", style="dim")]
    columns = [Column("worker", 0, left=True), Column("busy", BAR_SIZE, left=True)]
    columns += [Column("running", 7), Column("slots", 7), Column("CPU", 7), Column("memory", 9)]
    columns += [Column("seen", 8)]
    ordered = nsmallest(room, workers, key=lambda worker: (-worker.leased, worker.name, worker.id))
    rows: list[Sequence[Cell]] = [
        (
            worker.name or worker.id,
            Text(bar(worker.leased / max(worker.concurrency, 1)), style="cyan"),
            short(worker.leased),
            short(worker.concurrency),
            # Unknown before the first heartbeat.
            f"{worker.cpu:.0f} %" if worker.memory_size else "",
            size_text(worker.memory_size) if worker.memory_size else "",
            _brief(worker.seen),
        )
        for worker in ordered
    ]
    return rows_of(columns, rows, width, room, len(workers))
