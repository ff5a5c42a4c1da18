"""Writes `docs/protocol.md`: `python -m taskq.protocol.page < docs/protocol.md.in`.

The template has the prose. Its `{names}` are replaced by numbers from the code, tables from the
registry and examples from the codec (`page_examples.py`). A test compares the page with the result.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator

from taskq import limits
from taskq.commands import PROTOCOL_VERSION
from taskq.errors import MEANINGS, RETRYABLE, Refusal
from taskq.fields import kinds_of, meaning_of, record_in
from taskq.protocol import unpack
from taskq.protocol.codec import FORMAT, NO_REQUEST, REFUSAL_TYPE, REPLY_BIT
from taskq.protocol.connection import HELLO_SIZE_MAX
from taskq.protocol.page_examples import render_examples, shown_value
from taskq.registry import MESSAGES, Message, Role, Sort
from taskq.results import FINAL_STATES, TaskState, WaitCode

_ROWS = sorted(MESSAGES.values(), key=lambda row: row.code)
_NUMBERS = {
    "version": PROTOCOL_VERSION,
    "format": FORMAT,
    "refusal_type": REFUSAL_TYPE,
    "no_request": NO_REQUEST,
    "length_max": limits.FRAME_SIZE_MAX + 1,
    "hello_size_max": HELLO_SIZE_MAX,
    "duration_bounds": ", ".join(map(str, limits.DURATION_BUCKETS_MS)),
    "limits": limits,
    "unpack": unpack,
}

_STATE_MEANINGS = {
    TaskState.SCHEDULED: "waits for its time: `delay_ms`, `run_at_wall_ms`, or the delay of a Nack",
    TaskState.READY: "waits for a claim",
    TaskState.LEASED: "runs at a worker, under a lease",
    TaskState.RETRYING: "waits for the delay before a retry",
    TaskState.COMPLETED: "done",
    TaskState.DEAD: "failed with no retry left; kept as a dead letter",
    TaskState.CANCELLED: "cancelled",
    TaskState.EXPIRED: "its TTL ended before a worker took it",
}

_WAIT_MEANINGS = {
    WaitCode.NONE: "it waits for nothing: it has ended, or there is no such task or queue",
    WaitCode.SCHEDULED: "its time has not come: `until_wall_ms`",
    WaitCode.RETRYING: "it failed with `error`, and is tried again at `until_wall_ms`",
    WaitCode.RELEASED: "its worker released it, to wait until `until_wall_ms`",
    WaitCode.UNKNOWN_NAME: "the workers that got it know no task of its name; again at "
    f"`until_wall_ms`, and dead after {limits.UNKNOWN_RELEASES_MAX} times",
    WaitCode.PAUSED: "its queue is paused",
    WaitCode.NO_WORKER: "no worker serves its queue, as far as is known (`unheard`)",
    WaitCode.QUEUED: "`ahead` tasks are before it, and `busy` of `workers` workers are busy",
    WaitCode.RUNNING: "`worker` has had it since `since_wall_ms`",
    WaitCode.DISK_FULL: "as `queued`; the disk is nearly full, large results are refused, and so "
    "workers stay busy",
    WaitCode.NO_LEADER: "there is no leader, so no task is handed out (only with `stale`)",
    WaitCode.BLOCKED: "`held_by` is blocked, with `note`, until `until_wall_ms` (0: until lifted)",
    WaitCode.LANE_FULL: "`used` tasks of its lane `held_by` run, and `allowed` may",
    WaitCode.LANE_RATE_USED: "`used` runs of that lane started within `period_ms`, and `allowed` "
    "may; the next can at `until_wall_ms`",
    WaitCode.LIMIT_FULL: "`used` tasks of its limit `held_by` run, and `allowed` may",
    WaitCode.RATE_USED: "`used` runs of that limit started within `period_ms`, and `allowed` may",
    WaitCode.LIMIT_CLOSED: "that limit is closed, with `note`, until `until_wall_ms`",
    WaitCode.KEY_HELD: "task `held_by` has its unique key, and has not ended",
    WaitCode.STEPS_FULL: "it is a new workflow, and those that have begun pass `steps_max_bytes`",
    WaitCode.RESERVED: "the last slot in `held_by` is kept for another task, until `until_wall_ms`",
}


def render(template: str) -> str:
    """The whole page, as Markdown."""
    parts = {
        "examples": render_examples(),
        "codes": _codes(),
        "refusal": _fields(Refusal),
        "states": _states(),
        "waits": _waits(),
        "overview": _overview(),
        "messages": "\n".join(_message(row) for row in _ROWS if row.sort is not Sort.INTERNAL),
        "records": "\n".join(_records()),
    }
    trimmed = {name: text.rstrip("\n") for name, text in parts.items()}
    return template.format(**_NUMBERS, **trimmed)


def _codes() -> str:
    rows = [
        f"| `{code}` | {meaning} | {'yes' if code in RETRYABLE else 'no'} |"
        for code, meaning in MEANINGS.items()
    ]
    return "\n".join(["| code | meaning | again |", "|---|---|---|", *rows]) + "\n"


def _states() -> str:
    rows = [
        f"| {state.value} | {state.name.lower()} | {meaning} |"
        f" {'yes' if state in FINAL_STATES else ''} |"
        for state, meaning in _STATE_MEANINGS.items()
    ]
    return "\n".join(["| on the wire | state | meaning | final |", "|---|---|---|---|", *rows])


def _waits() -> str:
    rows = [
        f"| {f'`{code.value}`' if code.value else 'empty'} | {meaning} |"
        for code, meaning in _WAIT_MEANINGS.items()
    ]
    return "\n".join(["| `code` of a [Cause](#cause) | meaning |", "|---|---|", *rows])


def _overview() -> str:
    rows = ["| code | message | role | reply | type of the reply |", "|---|---|---|---|---|"]
    for row in _ROWS:
        if row.sort is Sort.INTERNAL:
            continue
        reply = f"{_link(row.reply)} | 0x{row.code | REPLY_BIT:02X}" if row.reply else "(a push) |"
        rows.append(f"| 0x{row.code:02X} | {_link(row.shape)} | {_role(row)} | {reply} |")
    return "\n".join(rows)


def _message(row: Message) -> str:
    who = f"role {_role(row)}" if row.reply else "pushed by the node"
    text = f"### {row.name}\n\nType 0x{row.code:02X}, {who}. {_prose(row.shape)}\n\n"
    text += _fields(row.shape)
    if row.reply:
        text += f"\nReply: type 0x{row.code | REPLY_BIT:02X}, {_link(row.reply)}"
        text += f", each good answer being {_link(row.member)}.\n" if row.member else ".\n"
    return text


def _role(row: Message) -> str:
    return "none" if row.role is Role.ANYONE else row.role.value


def _link(shape: type) -> str:
    return f"[{shape.__name__}](#{shape.__name__.lower()})"


def _prose(shape: type) -> str:
    return " ".join((shape.__doc__ or "").split())


def _fields(shape: type) -> str:
    kinds = kinds_of(shape)
    if not kinds:
        return "No fields: an empty array.\n"
    defaults = shape._field_defaults  # type: ignore[attr-defined]
    rows = ["| # | field | allowed | default | meaning |", "|---|---|---|---|---|"]
    for position, (name, kind) in enumerate(kinds.items()):
        default = f"`{shown_value(defaults[name])}`" if name in defaults else ""
        cells = (position, f"`{name}`", kind.allowed(), default, meaning_of(shape, name))
        rows.append(f"| {' | '.join(map(str, cells))} |")
    return "\n".join(rows) + "\n"


def _records() -> Iterator[str]:
    """A chapter for each shape that is not a message itself."""
    told = {row.shape for row in _ROWS}
    wanted = [shape for row in _ROWS for shape in (row.reply, row.member) if shape]
    wanted += [inner for row in _ROWS if row.reply for inner in _inside(row.shape) if inner]
    while wanted:
        shape = wanted.pop(0)
        if shape not in told:
            told.add(shape)
            yield f"### {shape.__name__}\n\n{_prose(shape)}\n\n{_fields(shape)}"
            wanted = [inner for inner in _inside(shape) if inner] + wanted


def _inside(shape: type) -> list[type | None]:
    return [record_in(kind) for kind in kinds_of(shape).values()]


if __name__ == "__main__":
    sys.stdout.write(render(sys.stdin.read()))
