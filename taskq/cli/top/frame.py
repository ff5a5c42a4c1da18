"""The picture of `taskq top`: lines for a terminal of a given width and height.

    title, and a sentence that sums it up
    tasks by state    rates per second, with curves
    members           one row each
    queues, workers   the busiest first; the others are counted

Pure: the same sample, rates and size give the same picture.
"""

from __future__ import annotations

import textwrap
from collections.abc import Sequence
from heapq import nsmallest
from typing import NamedTuple

from rich.text import Text

from taskq.cli.members.status import known_text, leader_text, verdict
from taskq.cli.queues.queues import behind_text
from taskq.cli.queues.stats import by_state
from taskq.cli.terminal.quantity import count_text, size_text
from taskq.cli.top.sample import RATES, Rates, Sample, depth, urgency
from taskq.client.views import WorkerStatus
from taskq.membership.quorum import voters
from taskq.results import ClusterStatus, MemberRole, Stats, WaitCode
from taskq.text.duration import duration_text
from taskq.text.visible import visible_line

WIDTH_MIN = 60
CURVE_SIZE = 20
SENTENCE_LINES_MAX = 3
# On a wide terminal, tables with few columns stay this narrow.
MEMBERS_WIDTH_MAX = 100
# From this width on, the queues have room for a column of suspended workflows.
_SUSPENDED_WIDTH_MIN = 76
# And from this one on, for a column for each priority.
_TIERS_WIDTH_MIN = 100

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
    WaitCode.LANE_ORDER.value: "lane order",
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


BAR_SIZE = 10
_BLOCKS = " ▁▂▃▄▅▆▇█"
_EIGHTHS = " ▏▎▍▌▋▊▉"

Cell = Text | str


class FrameContent(NamedTuple):
    """What a frame shows: a sample, the rates, and the `time` of day and `interval` as text."""

    sample: Sample
    rates: Rates
    time: str
    interval: str


def frame(content: FrameContent, width: int, height: int) -> list[Text]:
    """At most `height` lines, each at most `width` wide. A `width` below `WIDTH_MIN` counts as
    that."""
    width = max(width, WIDTH_MIN)
    sample = content.sample
    lines = _head(content, width)
    if sample.stats is not None:
        lines += [Text(), *_tasks(sample.stats, content.rates)]
    if sample.status is not None:
        lines += [Text(), *_members(sample.status, width)]
    if sample.stats is not None:
        # Each of the two tables has a blank line, a line of titles, and at least one row.
        room = max(2, height - len(lines) - 4)
        queue_room = max(
            1, min(len(sample.queues), max(room - room // 2, room - len(sample.workers)))
        )
        lines += [Text(), *_queues(sample, width, queue_room)]
        lines += [Text(), *_workers(sample.workers, width, room - queue_room)]
    for line in lines:
        line.truncate(width, overflow="ellipsis")
        # On an even narrower terminal a line is cut, not wrapped, so that the others keep their
        # places.
        line.no_wrap, line.overflow = True, "crop"
    return lines[:height]


# --- what matters ---------------------------------------------------------------------------------


def _head(content: FrameContent, width: int) -> list[Text]:
    sample, status = content.sample, content.sample.status
    title = Text().append("taskq top", style="bold")
    if status is not None:
        title.append("  cluster ", style="dim").append(status.cluster_id[:8] or "being founded")
        title.append("  leader ", style="dim")
        title.append(leader_text(status), style="bold green" if status.leader else "bold red")
        title.append("  term ", style="dim").append(str(status.term))
    right = f"every {content.interval}  {content.time}"
    title.append(" " * max(2, width - title.cell_len - len(right))).append(right, style="dim")
    if sample.trouble or status is None:
        return [title, *_wrapped(sample.trouble, "bold red", width)]
    members = status.members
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
    columns = [_Column("member", 0, left=True), _Column("role", 11, left=True)]
    columns += [_Column("applied", 12), _Column("lag", 7), _Column("heard", 7)]
    columns += [_Column("free", 9), _Column("log", 9)]
    rows: list[Sequence[Cell]] = [
        (
            member.node_id,
            Text(member.role, style=_ROLE_STYLES.get(member.role, "yellow")),
            known_text(member.applied_index, count_text),
            known_text(member.lag, count_text),
            known_text(member.heard_ms_ago, lambda ms: _brief(ms / 1000)),
            known_text(member.free_bytes, size_text),
            known_text(member.log_bytes, size_text),
        )
        for member in status.members
    ]
    return _rows_of(columns, rows, min(width, MEMBERS_WIDTH_MAX), len(rows))


def _brief(secs: float) -> str:
    """A duration in its larger unit alone."""
    return " ".join(duration_text(round(secs, 1) if secs > 1 else secs).split()[:2])


def _queues(sample: Sample, width: int, room: int) -> list[Text]:
    """The queues, the most urgent first. In place of the bar stands why the tasks wait, unless the
    workers are just busy."""
    queues = sample.queues
    if not queues:
        return [Text("  queue", style="bold"), Text("  none yet", style="dim")]
    has_room = width >= _SUSPENDED_WIDTH_MIN
    suspended = ("susp.",) if has_room and any(queue.suspended for queue in queues) else ()
    tiers = ("high", "normal", "low") if width >= _TIERS_WIDTH_MIN else ()
    names = (*(tiers or ["ready"]), "sched.", *suspended, "running", "dead")
    columns = [_Column("queue", 0, left=True), _Column("waiting", BAR_SIZE, left=True)]
    columns += [_Column(name, max(6, len(name))) for name in names]
    ordered = nsmallest(room, queues, key=urgency)
    columns.insert(2, _Column("behind", max(6, *(len(behind_text(one)) for one in ordered))))
    deepest = max(1, *map(depth, ordered))
    rows: list[Sequence[Cell]] = []
    for queue in ordered:
        name = Text().append("paused " if queue.paused else "", style="yellow").append(queue.name)
        waiting = Text(bar(depth(queue) / deepest), style="blue")
        if not queue.paused and sample.reasons.get(queue.name) in _REASONS:
            waiting = Text(_REASONS[sample.reasons[queue.name]], style="red")
        later = [depth(queue) - queue.ready, *(queue.suspended for _ in suspended)]
        ready = (queue.ready_high, queue.ready_normal, queue.ready_low) if tiers else (queue.ready,)
        counts = (*ready, *later, queue.leased)
        cells = [Text(short(count), style="" if count else "dim") for count in counts]
        dead = Text(short(queue.dead), style="red" if queue.dead else "dim")
        rows.append((name, waiting, behind_text(queue), *cells, dead))
    return _rows_of(columns, rows, width, room, len(queues))


def _workers(workers: Sequence[WorkerStatus], width: int, room: int) -> list[Text]:
    """The workers, the busiest first."""
    if not workers:
        return [Text("  worker", style="bold"), Text("  none", style="dim")]
    columns = [_Column("worker", 0, left=True), _Column("busy", BAR_SIZE, left=True)]
    columns += [_Column("running", 7), _Column("slots", 7), _Column("CPU", 7), _Column("memory", 9)]
    columns += [_Column("seen", 8)]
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
    return _rows_of(columns, rows, width, room, len(workers))


# --- curves, bars and aligned columns -------------------------------------------------------------


class _Column(NamedTuple):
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


def _rows_of(
    columns: Sequence[_Column],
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


def _line(columns: Sequence[_Column], sizes: Sequence[int], cells: Sequence[Cell]) -> Text:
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
