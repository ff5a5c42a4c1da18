"""Draws one screen (a frame) of `taskq top`.

From top to bottom, a frame contains:

- a title, and a sentence about the cluster's health;
- the task counts by state, next to the rates per second and their sparklines;
- a row for each member of the cluster;
- the busiest queues and workers, as many as fit.

The functions do no I/O. The same content and terminal size always produce the same frame.
"""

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
# The number of values in a sparkline.
CURVE_SIZE = 20
# A special column size that means: use all the space that the other columns leave.
_REMAINING_WIDTH = 0
SENTENCE_LINES_MAX = 3
# The table of members does not grow beyond this width.
MEMBERS_WIDTH_MAX = 100
# The minimum terminal width for showing a column of suspended workflows.
_SUSPENDED_WIDTH_MIN = 76
# The minimum terminal width for showing a column for each priority.
_TIERS_WIDTH_MIN = 100

STATES = ("ready", "scheduled", "retrying", "leased", "dead")
_LABELS = {"leased": "running", "leases_lost": "leases lost"}
_RATE_STYLES = {"failed": "yellow", "leases_lost": "red"}
# Labels for the reasons why a queue's tasks wait, if an operator can act on the reason. A label is
# shown in place of the queue's bar chart, so it may have at most `BAR_SIZE` characters.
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
    """The data for one frame. `time` and the refresh `interval` are already formatted."""

    sample: Sample
    rates: Rates
    time: str
    interval: str


def frame(content: FrameContent, width: int, height: int) -> list[Text]:
    """Returns the lines of a frame, truncated to `width` and `height`.

    A `width` below `WIDTH_MIN` is treated as `WIDTH_MIN`.
    """
    width = max(width, WIDTH_MIN)
    sample = content.sample
    lines = _header(content, width)
    if sample.stats is not None:
        lines += [Text(), *_tasks(sample.stats, content.rates)]
    if sample.status is not None:
        lines += [Text(), *_members(sample.status, width)]
    if sample.stats is not None:
        # Two tables follow, for the queues and the workers.
        heading_lines = 4  # A blank line and a header for each table.
        free_rows = max(2, height - len(lines) - heading_lines)  # At least one row for each table.
        # The queues get half of the rows, plus any rows that the workers do not need.
        worker_share = min(free_rows // 2, len(sample.workers))
        queue_rows = max(1, min(len(sample.queues), free_rows - worker_share))
        lines += [Text(), *_queues(sample, width, queue_rows)]
        lines += [Text(), *_workers(sample.workers, width, free_rows - queue_rows)]
    for line in lines:
        line.truncate(width, overflow="ellipsis")
        # On a terminal below `WIDTH_MIN`, crop the line. Wrapping would shift the following lines.
        line.no_wrap = True
        line.overflow = "crop"
    return lines[:height]


def _header(content: FrameContent, width: int) -> list[Text]:
    sample = content.sample
    status = sample.status
    title = Text().append("taskq top", style="bold")
    if status is not None:
        title.append("  cluster ", style="dim").append(status.cluster_id[:8] or "being founded")
        title.append("  leader ", style="dim")
        title.append(leader_text(status), style="bold green" if status.leader else "bold red")
        title.append("  term ", style="dim").append(str(status.term))
    right = f"every {content.interval}  {content.time}"
    title.append(" " * max(2, width - title.cell_len - len(right))).append(right, style="dim")
    if sample.trouble or status is None:  # `trouble` is the error text of a failed request.
        return [title, *_wrapped(sample.trouble, "bold red", width)]
    members = status.members
    all_healthy = all(
        member.role in (MemberRole.LEADER.value, MemberRole.FOLLOWER.value)
        for member in voters(members)
    )
    if not status.leader:
        style = "bold red"
    elif all_healthy:
        style = "green"
    else:
        style = "yellow"
    return [title, *_wrapped(verdict(status, members), style, width)]


def _wrapped(text: str, style: str, width: int) -> list[Text]:
    lines = textwrap.wrap(text, width, max_lines=SENTENCE_LINES_MAX, placeholder=" …")
    return [Text(line, style=style) for line in lines]


def _tasks(stats: Stats, rates: Rates) -> list[Text]:
    """Returns lines with the task counts on the left and the rates on the right."""
    lines = []
    counts = by_state(stats)
    for state, name in zip(STATES, RATES, strict=True):
        line = _state(state, counts.get(state, 0))
        line.append(f"      {_LABELS.get(name, name):<11}", style="dim")
        rate = rates.now.get(name)
        rate_text = "-" if rate is None else _rate_text(rate)
        style = _RATE_STYLES.get(name, "bold") if rate else "dim"
        line.append(f"{rate_text:>9}", style=style)
        line.append(" /s  ", style="dim")
        history = rates.curves[name]
        if len(history) > 1:  # A sparkline needs at least two values to show a trend.
            line.append(curve(history, CURVE_SIZE), style=_RATE_STYLES.get(name, "cyan"))
        lines.append(line)
    if stats.suspended:
        lines.append(_state("suspended", stats.suspended))
    return lines


def _state(state: str, count: int) -> Text:
    style = "red" if state == "dead" and count else ""
    line = Text().append(f"  {_LABELS.get(state, state):<10}", style="dim")
    return line.append(f"{count_text(count):>13}", style=style)


def _rate_text(rate: float) -> str:
    return f"{rate:.1f}" if 0 < rate < 100 else f"{rate:,.0f}"


def _members(status: ClusterStatus, width: int) -> list[Text]:
    columns = [_Column("member", _REMAINING_WIDTH, left=True), _Column("role", 11, left=True)]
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
    return _table_lines(columns, rows, min(width, MEMBERS_WIDTH_MAX), len(rows))


def _brief(secs: float) -> str:
    """Formats a duration with only its largest unit."""
    if secs > 1:
        secs = round(secs, 1)
    number_and_unit = duration_text(secs).split()[:2]
    return " ".join(number_and_unit)


def _queues(sample: Sample, width: int, row_limit: int) -> list[Text]:
    """Returns the table of queues, with the most urgent queue first.

    A bar shows the number of waiting tasks. If the tasks wait for one of `_REASONS`, that reason
    replaces the bar.
    """
    queues = sample.queues
    if not queues:
        return [Text("  queue", style="bold"), Text("  none yet", style="dim")]
    show_suspended = width >= _SUSPENDED_WIDTH_MIN and any(queue.suspended for queue in queues)
    show_priorities = width >= _TIERS_WIDTH_MIN
    names = ["high", "normal", "low"] if show_priorities else ["ready"]
    names.append("sched.")
    if show_suspended:
        names.append("susp.")
    names += ["running", "dead"]
    columns = [
        _Column("queue", _REMAINING_WIDTH, left=True),
        _Column("waiting", BAR_SIZE, left=True),
    ]
    columns += [_Column(name, max(6, len(name))) for name in names]
    ordered = nsmallest(row_limit, queues, key=urgency)
    # The column "behind" shows how long a queue's oldest ready task has waited.
    behind_width = max(len(behind_text(queue)) for queue in ordered)
    columns.insert(2, _Column("behind", max(6, behind_width)))
    deepest = max(1, *map(depth, ordered))  # A queue's depth is its number of waiting tasks.
    rows: list[Sequence[Cell]] = []
    for queue in ordered:
        name = Text().append("paused " if queue.paused else "", style="yellow").append(queue.name)
        waiting = Text(bar(depth(queue) / deepest), style="blue")
        if not queue.paused and sample.reasons.get(queue.name) in _REASONS:
            waiting = Text(_REASONS[sample.reasons[queue.name]], style="red")
        if show_priorities:
            counts = [queue.ready_high, queue.ready_normal, queue.ready_low]
        else:
            counts = [queue.ready]
        counts.append(depth(queue) - queue.ready)  # The scheduled and retrying tasks.
        if show_suspended:
            counts.append(queue.suspended)
        counts.append(queue.leased)
        cells = [Text(short(count), style="" if count else "dim") for count in counts]
        dead = Text(short(queue.dead), style="red" if queue.dead else "dim")
        rows.append((name, waiting, behind_text(queue), *cells, dead))
    return _table_lines(columns, rows, width, row_limit, len(queues))


def _workers(workers: Sequence[WorkerStatus], width: int, row_limit: int) -> list[Text]:
    """Returns the table of workers, with the busiest worker first."""
    if not workers:
        return [Text("  worker", style="bold"), Text("  none", style="dim")]
    columns = [_Column("worker", _REMAINING_WIDTH, left=True), _Column("busy", BAR_SIZE, left=True)]
    columns += [_Column("running", 7), _Column("slots", 7), _Column("CPU", 7), _Column("memory", 9)]
    columns += [_Column("seen", 8)]
    ordered = nsmallest(
        row_limit, workers, key=lambda worker: (-worker.leased, worker.name, worker.id)
    )
    rows: list[Sequence[Cell]] = [
        (
            worker.name or worker.id,
            Text(bar(worker.leased / max(worker.concurrency, 1)), style="cyan"),
            short(worker.leased),
            short(worker.concurrency),
            # CPU and memory use are unknown until the worker's first heartbeat.
            f"{worker.cpu:.0f} %" if worker.memory_size else "",
            size_text(worker.memory_size) if worker.memory_size else "",
            _brief(worker.seen),
        )
        for worker in ordered
    ]
    return _table_lines(columns, rows, width, row_limit, len(workers))


class _Column(NamedTuple):
    """A column of a table."""

    title: str
    size: int  # The width in characters, or `_REMAINING_WIDTH`.
    left: bool = False  # Whether the column is left-aligned.


def curve(values: Sequence[float], count: int) -> str:
    """Returns a sparkline of the last `count` values, or an empty string if they are all 0."""
    recent = list(values)[-count:]
    peak = max(recent, default=0.0)
    if peak <= 0:
        return ""
    full_height = len(_BLOCKS) - 1
    blocks = []
    for value in recent:
        height = round(value / peak * full_height)
        if value:
            height = max(1, height)  # Keep small values visible.
        blocks.append(_BLOCKS[height])
    return "".join(blocks)


def bar(share: float) -> str:
    """Returns a bar that is filled to `share`, from 0 to 1. Any positive share is visible."""
    eighths = round(min(max(share, 0.0), 1.0) * BAR_SIZE * 8)
    if share > 0:
        eighths = max(eighths, 1)
    full, part = divmod(eighths, 8)
    return ("█" * full + (_EIGHTHS[part] if part else "")).ljust(BAR_SIZE)


def short(count: int) -> str:
    """Formats a count in at most six characters, such as "99,999", "100k" or "1.2M"."""
    if count < 100_000:
        return count_text(count)
    if count < 1_000_000:
        return f"{count // 1_000}k"
    sizes = ((10**15, "P"), (10**12, "T"), (10**9, "G"), (10**6, "M"))
    size, unit = next((size, unit) for size, unit in sizes if count >= size)
    return f"{count / size:.1f}{unit}" if count < 100 * size else f"{count // size}{unit}"


def _table_lines(
    columns: Sequence[_Column],
    rows: Sequence[Sequence[Cell]],
    width: int,
    row_limit: int,
    count: int | None = None,
) -> list[Text]:
    """Returns a header line, followed by at most `row_limit` lines for the rows.

    If the rows do not fit, the last line says how many are omitted. `count` is the total number of
    rows, in case the caller has already shortened `rows`.
    """
    count = len(rows) if count is None else count
    shown = rows
    if count > row_limit:
        shown = rows[: max(0, row_limit - 1)]  # Keep one line for "and N more".
    # Two spaces precede each column. `_REMAINING_WIDTH` is 0, so it adds nothing to the sum.
    fixed_width = sum(column.size for column in columns) + 2 * len(columns)
    flexible_width = max(8, width - fixed_width)  # For the column of size `_REMAINING_WIDTH`.
    sizes = [column.size or flexible_width for column in columns]
    titles = [Text(column.title, style="bold") for column in columns]
    lines = [_line(columns, sizes, row) for row in (titles, *shown)]
    if len(shown) < count:
        lines.append(Text(f"  and {count_text(count - len(shown))} more", style="dim"))
    return lines


def _line(columns: Sequence[_Column], sizes: Sequence[int], cells: Sequence[Cell]) -> Text:
    """Formats one row. Each cell is padded or truncated, and preceded by two spaces."""
    line = Text()
    for column, size, content in zip(columns, sizes, cells, strict=True):
        # Use `Text`, so that Rich does not interpret a name like "[red]" as markup.
        cell = content.copy() if isinstance(content, Text) else Text(visible_line(content))
        cell.truncate(size, overflow="ellipsis")
        blanks = " " * (size - cell.cell_len)
        line.append("  ")
        if column.left:
            line.append_text(cell).append_text(Text(blanks))
        else:
            line.append_text(Text(blanks)).append_text(cell)
    line.rstrip()
    return line
