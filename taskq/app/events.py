"""What a task publishes, as server-sent events.

    event: piece      text that the task has written
    event: again      a step or the task has run again: its earlier pieces are void
    event: gap        pieces are missing here
    event: progress   how far the task has come
    event: value      the latest value under a name
    event: end        the task has ended
    event: problem    the stream cannot go on, for example because the task was deleted

An `id` is a cursor in the output. Progress and values need none, because every connection begins
with the latest ones. The gateway's stream uses the same format, without values.

A web server waits for its responses before it stops. So a response ends early when the server gets
a stop signal, and the browser resumes with a new one. It never ends early for another reason,
because not every reader can resume.
"""

from __future__ import annotations

import asyncio
import json
import logging
import math
from collections.abc import AsyncGenerator, Iterable
from http import HTTPStatus
from typing import Any
from uuid import UUID

from taskq.app.sending import Addressee
from taskq.app.server_stop import server_stop
from taskq.app.values import Value, opened_value
from taskq.client.display.notation import STATE_WORDS
from taskq.client.features.talking import TimeLimit
from taskq.client.handle import BaseHandle
from taskq.client.output import (
    WAIT_SECONDS,
    Again,
    Follower,
    Item,
    Piece,
    Progress,
    plain_text,
    step_fields,
)
from taskq.client.submission import TaskSpec
from taskq.commands import DescribeTask
from taskq.errors import (
    ConnectionFailed,
    ErrorCode,
    NotFound,
    OutcomeUnknown,
    RequestRefused,
    Unavailable,
)
from taskq.functions.encryption import opened_output
from taskq.messages import sealed
from taskq.messages.output import ReadValues, ValuePage
from taskq.results import FINAL_STATES, TaskDetails
from taskq.text.visible import visible_json

log = logging.getLogger(__name__)

# A comment is sent after so long a silence, so that proxies keep the connection.
QUIET_SECONDS = 15.0
# Follows the cursor in the id of the last event.
END_SUFFIX = "-end"
# When the response for a spec ends early, its last id is the cursor, this mark and the task's id.
# The task may have ended, and so given up its unique key, before the browser is back.
_TASK_MARK = "@"

# A browser connects again whenever a stream closes. These say after how many milliseconds. Only the
# response's status could stop it for good, and that has been sent before the first event.
_RETRY_SOON = b"retry: 1000\n"
_RETRY_TOMORROW = b"retry: 86400000\n"
_JSON = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"))


def server_sent_events(
    task: BaseHandle[Any] | TaskSpec[Any],
    last_event_id: str | None,
    *,
    values: Iterable[Value[Any]] = (),
) -> AsyncGenerator[bytes, None]:
    """The output, progress and end of a task [for a browser](output.md#in-a-browser). Pass it to a
    streaming response of the type `text/event-stream`.

    - `task`: a handle, or a spec, which stands for the task that has its unique key.
    - `last_event_id`: the request's header `Last-Event-ID`, or None if it has none.
    - `values`: the `Value`s that the browser may see.

    A response ends when the web server gets a signal to stop. The browser reconnects by itself,
    and misses nothing.

    The call raises TypeError or ValueError for invalid arguments. Later errors end the stream.
    """
    _check("task", task, BaseHandle | TaskSpec, "be a handle or a spec")
    _check("last_event_id", last_event_id, str | None, "be a string or None")
    _check("values", values, Iterable, "be a list")
    for value in (published := list(values)):
        _check("values", value, Value, "contain only taskq.Value objects")
    names = [value.name for value in published]
    return _EventStream(Addressee(task, None, None, "task"), names).events(last_event_id or "0")


def _check(argument: str, given: object, kind: Any, rule: str) -> None:
    if not isinstance(given, kind):
        raise TypeError(f"{argument}: must {rule}, not {type(given).__name__}")


class _EventStream:
    """One response. It has at most two reads under way, one of the output and one of the values.

    A read is renewed only when the framework asks for more. So nothing piles up for a slow browser,
    and nothing keeps running if a framework drops the generator without closing it.
    """

    def __init__(self, addressee: Addressee, names: list[str]) -> None:
        self._addressee, self._client = addressee, addressee.async_core()
        self._follower = Follower(b"", 0, True, self._text)
        # The version that was sent of each published value.
        self._versions = dict.fromkeys(names, 0)
        # The last reply about values; None before the first.
        self._values: ValuePage | None = None
        self._reads: dict[str, asyncio.Task[bytes]] = {}
        # The task that the browser's previous response followed, if the browser names one.
        self._previous_task: UUID | None = None

    async def events(self, last_event_id: str) -> AsyncGenerator[bytes, None]:
        """Chunks of whole events."""
        try:
            with server_stop() as stopped:
                yield _RETRY_SOON + self._resume(last_event_id.removesuffix(END_SUFFIX))
                while "output" in self._reads or not self._follower.is_over:
                    yield await self._next(stopped)
                    if stopped.done():
                        yield self._hand_over()
                        return
            yield await self._last_values() + _RETRY_TOMORROW + end_event(self._follower)
        except (ConnectionFailed, OutcomeUnknown, Unavailable) as error:
            log.warning("A stream of events was closed, so that its client reconnects: %s", error)
        except NotFound:
            yield _problem(ErrorCode.NOT_FOUND, HTTPStatus.NOT_FOUND, "there is no such task")
        except Exception:
            log.exception("A stream of events has failed.")  # its text is not for the public
            yield _problem("INTERNAL", HTTPStatus.INTERNAL_SERVER_ERROR, "see the server's log")
        finally:
            for read in self._reads.values():
                if not read.cancel() and not read.cancelled():
                    read.exception()  # or asyncio would log it

    def _resume(self, event_id: str) -> bytes:
        cursor, has_task, task_id = event_id.partition(_TASK_MARK)
        try:
            self._follower = Follower(b"", cursor, True, self._text)
            if has_task:
                self._previous_task = UUID(task_id)
                cursor += f"{_TASK_MARK}{self._previous_task}"
        except ValueError:
            return self._start_over()
        return f"id: {cursor}\n\n".encode()  # some clients forget it unless it is repeated

    def _hand_over(self) -> bytes:
        """The last chunk of a response that ends before its task does."""
        chunk = self._take_events() + _RETRY_SOON  # the cursor has already passed these events
        if not isinstance(self._addressee.to, UUID) and self._follower.state is not None:
            task_id = UUID(bytes=self._follower.task_id)
            chunk += f"id: {self._follower.cursor}{_TASK_MARK}{task_id}\n".encode()
        return chunk + b"\n"

    def _start_over(self) -> bytes:
        """For a cursor that is no place in this output: the browser discards what it shows."""
        self._follower = Follower(self._follower.task_id, 0, True, self._text)
        return item_event(Again(cursor="0"))

    async def _next(self, stopped: asyncio.Future[None]) -> bytes:
        """The next events, or a comment if there are none."""
        reads = self._reads
        if "output" not in reads:
            reads["output"] = asyncio.create_task(self._read_output())
        if "values" not in reads and self._may_values_change():
            reads["values"] = asyncio.create_task(self._read_values(None))
        awaited: list[asyncio.Future[Any]] = [stopped, *reads.values()]
        await asyncio.wait(awaited, timeout=QUIET_SECONDS, return_when=asyncio.FIRST_COMPLETED)
        return self._take_events() or b":\n\n"

    def _take_events(self) -> bytes:
        """The events of the reads that have finished."""
        reads = self._reads
        done = [name for name in ("output", "values") if name in reads and reads[name].done()]
        return b"".join(reads.pop(name).result() for name in done)

    def _may_values_change(self) -> bool:
        """A read of an ended task does not wait, so it must not be renewed."""
        has_ended = self._values is not None and self._values.state in FINAL_STATES
        return bool(self._versions) and self._follower.state is not None and not has_ended

    async def _read_output(self) -> bytes:
        follower, channel = self._follower, self._client.channel
        if not follower.task_id:
            follower.task_id = await self._find_task()
        # The first read does not wait, because that of the values begins after it.
        wait = 0 if follower.state is None else channel.wait_seconds(WAIT_SECONDS, follower.task_id)
        request = follower.request(math.ceil(wait * 1000))
        try:
            page = await self._client.call(request, wait + channel.timeout)
        except RequestRefused as error:
            if error.code != ErrorCode.WRONG_STATE:
                raise
            return self._start_over()
        if self._values is not None:  # after a redrive, they may change again
            self._values = self._values._replace(state=page.state)
        return b"".join(map(item_event, follower.take(page)))

    async def _find_task(self) -> bytes:
        previous = self._previous_task
        if previous is not None and await self._has_the_key(previous):
            return previous.bytes
        return await self._addressee.task_id(self._client, TimeLimit(None))

    async def _has_the_key(self, task_id: UUID) -> bool:
        """Whether a task was submitted with the spec's unique key. The id comes from the browser,
        which must not get the output of any other task."""
        try:
            details: TaskDetails = await self._client.call(DescribeTask(task_id.bytes))
        except NotFound:
            return False
        return (details.tasks[0].queue, details.terms.get("unique")) == self._addressee.to

    def _text(self, data: bytes, content_type: str) -> str | None:
        place = sealed.OUTPUT, self._follower.task_id
        clear = opened_output(self._addressee.encryption, data, content_type, *place)
        return None if clear is None else plain_text(clear, content_type)

    async def _read_values(self, timeout: float | None) -> bytes:
        only = next(iter(self._versions)) if len(self._versions) == 1 else ""
        version = 0 if self._values is None else self._values.version
        question = ReadValues(self._follower.task_id, only, version, reveal=True)
        self._values = page = await TimeLimit(timeout).wait(self._client, question)
        values = list(page.values)
        for name in page.omitted:
            if name in self._versions:
                single: ValuePage = await self._client.call(question._replace(name=name))
                values += single.values
        events = []
        for name, version, data in values:
            if self._versions.get(name, version) != version:
                self._versions[name] = version
                clear = opened_value(self._addressee, question.task_id, name, data)
                events.append(event("value", {"name": name, "value": json.loads(clear)}))
        return b"".join(events)

    async def _last_values(self) -> bytes:
        """A read that is under way may have been answered before the task's last `set`."""
        earlier = await self._reads.pop("values") if "values" in self._reads else b""
        return earlier + await self._read_values(0) if self._versions else b""


def _problem(code: str, status: HTTPStatus, detail: str) -> bytes:
    document = {"type": code, "title": status.phrase, "status": status.value, "detail": detail}
    return _RETRY_TOMORROW + event("problem", document)


# --- the format -----------------------------------------------------------------------------------


def item_event(item: Item) -> bytes:
    """The event for an item of a stream."""
    if isinstance(item, Piece):
        return piece_event(item, item)
    if isinstance(item, Progress):
        return event("progress", {"done": item.done, "of": item.of})
    if isinstance(item, Again):
        return event("again", step_fields(item), item.cursor)
    return event("gap", {}, item.cursor)


def piece_event(piece: Piece, text: str) -> bytes:
    """The event for a piece that is shown as this text."""
    return event("piece", {"text": text, **step_fields(piece)}, piece.cursor)


def end_event(follower: Follower) -> bytes:
    """The last event, once the follower is over."""
    assert follower.state is not None
    return event("end", {"state": STATE_WORDS[follower.state]}, follower.cursor + END_SUFFIX)


def event(kind: str, data: dict[str, Any], event_id: str | None = None) -> bytes:
    """One event, with its data as one line of JSON."""
    where = "" if event_id is None else f"id: {event_id}\n"
    # Some clients also end a line at U+0085 and U+2028, which JSON need not escape.
    text = f"event: {kind}\n{where}data: {visible_json(_JSON.encode(data))}\n\n"
    return text.encode("utf-8", "backslashreplace")  # a lone surrogate, as JSON escapes it
