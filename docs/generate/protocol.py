"""Renders the pages about the protocol, one for each template.

`make docs` writes `docs/reference/protocol.md`, which is committed. The pages of
`templates/protocol/` exist only on the site: `make site` runs this module to write them.

The templates have the prose. Their `{names}` are replaced by numbers from the code, tables from the
registry, and example frames that the real codec has encoded.
"""

import inspect
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from docs.generate.markdown import finish_page, table
from docs.generate.protocol_contents import (
    LEADING_MESSAGES,
    MAIN_PAGE,
    PUBLIC_MESSAGES,
    link_to,
    messages_on,
    path_of,
    records_on,
)
from docs.site.contents import BUILT
from taskq import limits
from taskq.commands import PROTOCOL_VERSION, Hello, SubmitTask
from taskq.errors import MEANINGS, RETRYABLE, ErrorCode, refuse
from taskq.fields import kinds_of, meaning_of, record_in
from taskq.messages.roles import needed_role_text
from taskq.protocol import unpack
from taskq.protocol.codec import (
    FORMAT,
    NO_REQUEST,
    REFUSAL_TYPE,
    REPLY_BIT,
    encode_reply,
    encode_request,
    make_pack,
)
from taskq.protocol.connection import HELLO_SIZE_MAX
from taskq.protocol.frame import HEAD_SIZE
from taskq.registry import MESSAGE_OF, Message, Role
from taskq.results import FINAL_STATES, Submitted, TaskState, WaitCode

_TEMPLATES = Path(__file__).parent / "templates"
SITE_PAGES = sorted(path.name.removesuffix(".md.in") for path in _TEMPLATES.glob("protocol/*.in"))
PAGES = [MAIN_PAGE, *SITE_PAGES]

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
    TaskState.SCHEDULED: "waits until it is due: `delay_ms`, `run_at_wall_ms`, or a Nack's delay",
    TaskState.READY: "waits for a claim",
    TaskState.LEASED: "runs on a worker, under a lease",
    TaskState.RETRYING: "waits for the delay before a retry",
    TaskState.COMPLETED: "succeeded",
    TaskState.DEAD: "failed with no retry left; kept as a dead letter",
    TaskState.CANCELLED: "was cancelled",
    TaskState.EXPIRED: "its TTL passed before a worker claimed it",
}

_WAIT_MEANINGS = {
    WaitCode.NONE: ("Nothing is waiting. The task has ended, or the task or queue does not exist."),
    WaitCode.SCHEDULED: "The task is not due until `until_wall_ms`.",
    WaitCode.RETRYING: "The task failed with `error`, and is retried at `until_wall_ms`.",
    WaitCode.RELEASED: "A worker released the task, with a delay until `until_wall_ms`.",
    WaitCode.UNKNOWN_NAME: (
        "The workers that claimed the task have no function with its name. It is offered"
        f" again at `until_wall_ms`, and dies after {limits.UNKNOWN_RELEASES_MAX} such"
        " releases."
    ),
    WaitCode.PAUSED: "The queue is paused.",
    WaitCode.NO_WORKER: "No worker is known to serve the queue; see also `unheard`.",
    WaitCode.QUEUED: "`ahead` tasks come first, and `busy` of `workers` workers are busy.",
    WaitCode.RUNNING: "`worker` has held the task since `since_wall_ms`.",
    WaitCode.DISK_FULL: (
        "Like `queued`, but workers stay busy because the disk is nearly full and their"
        " large results are refused."
    ),
    WaitCode.NO_LEADER: (
        "There is no leader, so no task can be claimed. Only a query with `stale` returns"
        " this code."
    ),
    WaitCode.BLOCKED: (
        "`held_by` is blocked until `until_wall_ms`, or indefinitely if that is 0. `note`"
        " has the reason."
    ),
    WaitCode.LANE_ORDER: "The task in `tasks_ahead` must start first in the lane `held_by`.",
    WaitCode.LANE_FULL: "The lane `held_by` is running `used` of `allowed` tasks.",
    WaitCode.LANE_RATE_USED: (
        "The lane `held_by` has started `used` of `allowed` runs within `period_ms`. The"
        " next run can start at `until_wall_ms`."
    ),
    WaitCode.LIMIT_FULL: "The limit `held_by` is running `used` of `allowed` tasks.",
    WaitCode.RATE_USED: (
        "The limit `held_by` has started `used` of `allowed` runs within `period_ms`."
    ),
    WaitCode.LIMIT_CLOSED: (
        "The limit `held_by` is closed until `until_wall_ms`. `note` has the reason."
    ),
    WaitCode.KEY_HELD: "The unfinished task `held_by` holds the unique key.",
    WaitCode.STEPS_FULL: (
        "The task is a new workflow, and those that have started exceed `steps_max_bytes`."
    ),
    WaitCode.SUSPENDED: "The workflow waits for children, a signal or a timer; see `note`.",
    WaitCode.RESERVED: (
        "The last slot in `held_by` is reserved for another task until `until_wall_ms`."
    ),
}

_TASK_ID = bytes.fromhex("0197f0a1b2c37d4e8f90a1b2c3d4e5f6")


def render(page: str) -> str:
    """Returns one of `PAGES` as Markdown."""
    parts = {
        "examples": _examples(),
        "codes": _codes(),
        "states": _states(),
        "waits": _waits(),
        "overview": _overview(),
    }
    if page in LEADING_MESSAGES:
        parts["messages"] = _messages_and_records(page)
    trimmed = {name: text.rstrip("\n") for name, text in parts.items()}
    path = path_of(page)
    template = (_TEMPLATES / f"{path}.in").read_text("utf-8")
    return finish_page(
        template.format(**_NUMBERS, **trimmed),
        f"reference/{path}",
        source=f"docs/generate/templates/{path}.in",
        target="docs" if page == MAIN_PAGE else "site",
    )


def _codes() -> str:
    rows = [
        (f"`{code}`", meaning, "yes" if code in RETRYABLE else "no")
        for code, meaning in MEANINGS.items()
    ]
    return table(("code", "meaning", "retryable"), rows)


def _states() -> str:
    rows = [
        (state.value, state.name.lower(), meaning, "yes" if state in FINAL_STATES else "")
        for state, meaning in _STATE_MEANINGS.items()
    ]
    return table(("on the wire", "state", "meaning", "final"), rows)


def _waits() -> str:
    rows = [
        (f"`{code.value}`" if code.value else "empty", _WAIT_MEANINGS[code]) for code in WaitCode
    ]
    return table(("code", "meaning"), rows)


def _overview() -> str:
    rows = []
    for message in PUBLIC_MESSAGES:
        cells = [f"0x{message.code:02X}", link_to(message.shape), _role(message)]
        if message.reply:
            cells += [link_to(message.reply), f"0x{message.code | REPLY_BIT:02X}"]
        else:
            cells += ["(a push)", ""]
        rows.append(cells)
    return table(("code", "message", "role", "reply", "type of the reply"), rows)


def _messages_and_records(page: str) -> str:
    messages = map(_message, messages_on(page))
    records = map(_record, records_on(page))
    return "\n".join(["## Messages\n", *messages, "## Replies and records\n", *records])


def _message(message: Message) -> str:
    sender = f"role {_role(message)}" if message.reply else "pushed by the node"
    text = f"### {message.name}\n\nType 0x{message.code:02X}, {sender}. {_prose(message.shape)}\n\n"
    text += _fields(message.shape)
    if message.reply:
        text += f"\nReply: type 0x{message.code | REPLY_BIT:02X}, {link_to(message.reply)}."
        if message.member:
            text += f" Each successful item returns {link_to(message.member)}."
        text += "\n"
    return text


def _record(shape: type) -> str:
    return f"### {shape.__name__}\n\n{_prose(shape)}\n\n{_fields(shape)}"


def _role(message: Message) -> str:
    return "none" if message.role is Role.ANYONE else needed_role_text(message)


def _prose(shape: type) -> str:
    return inspect.cleandoc(shape.__doc__ or "")


def _fields(shape: type) -> str:
    kinds = kinds_of(shape)
    if not kinds:
        return "No fields: an empty array.\n"
    defaults = shape._field_defaults  # type: ignore[attr-defined]
    rows = []
    for position, (name, kind) in enumerate(kinds.items()):
        allowed = kind.allowed()
        record = record_in(kind)
        if record:
            allowed = allowed.replace(f"`{record.__name__}`", link_to(record))
        default = f"`{_shown_value(defaults[name])}`" if name in defaults else ""
        rows.append((position, f"`{name}`", allowed, default, meaning_of(shape, name)))
    return table(("#", "field", "allowed", "default", "meaning"), rows)


def examples() -> Iterator[tuple[str, bytes, Any]]:
    """Yields each example's title, its frame, and the value in its payload."""
    pack = make_pack()
    hello = Hello([1], "demo/1", "secret")
    submit = SubmitTask(_TASK_ID, "mail", "send", b"hi", run_at_wall_ms=1_767_225_600_000)
    submit_code = MESSAGE_OF[SubmitTask].code
    submitted = Submitted(_TASK_ID)
    full = refuse(ErrorCode.QUEUE_FULL, "full", 250)
    yield "Hello, request 1", encode_request(pack, hello, 1), [1, 1, 0, hello]
    frame = encode_request(pack, submit, 2, 5_000)
    title = "SubmitTask, request 2, deadline 5 s; `run_at_wall_ms` has 64 bits (cf ...)"
    yield title, frame, [1, 2, 5_000, submit]
    yield "Reply to request 2", encode_reply(pack, submit_code, 2, submitted), [1, 2, submitted]
    yield "Refusal of request 2", encode_reply(pack, submit_code, 2, full), [1, 2, full]


def _examples() -> str:
    """Each example with its bytes, as Markdown."""
    parts = []
    for title, frame, value in examples():
        rows = [frame[:4].hex(), f"{frame[4]:02x}", *_lines(frame[HEAD_SIZE:])]
        text = "\n".join(rows)
        parts.append(f"*{title}*: `{_shown_value(value)}`\n\n```text\n{text}\n```\n")
    return "\n".join(parts)


def _lines(payload: bytes) -> Iterator[str]:
    for at in range(0, len(payload), 24):
        yield payload[at : at + 24].hex(" ")


def _shown_value(value: Any) -> str:
    """A value in the notation of the page: nil, true, false, "text", h'hex', [..], {..}."""
    match value:
        case None:
            return "nil"
        case bool():
            return str(value).lower()
        case str():
            return f'"{value}"'
        case bytes():
            return f"h'{value.hex()}'"
        case list() | tuple():
            return f"[{', '.join(map(_shown_value, value))}]"
        case dict():
            pairs = (f"{_shown_value(key)}: {_shown_value(each)}" for key, each in value.items())
            return "{" + ", ".join(pairs) + "}"
    return str(value)


def write_site_pages() -> None:
    """Replaces the pages that exist only on the site."""
    shutil.rmtree(BUILT, ignore_errors=True)
    for page in SITE_PAGES:
        path = BUILT / "docs/reference" / path_of(page)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(render(page), "utf-8")


if __name__ == "__main__":
    write_site_pages()
