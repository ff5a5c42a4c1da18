"""Streams the output, progress and published values of a task as server-sent events.

    event: piece      text that the task has written
    event: again      the task or a step was retried, so its earlier pieces are obsolete
    event: gap        pieces are missing here
    event: progress   how much of its work the task has done
    event: value      the latest content of a `taskq.Value`
    event: end        the task has ended
    event: problem    the stream cannot continue, for example because the task was deleted

An event's `id` is a *cursor*, which is a position in the output. Progress and value events need no
id, because every connection begins with their latest state. The cluster's HTTP gateway uses the
same format, but sends no values.

A web server waits for its open responses before it stops. A response therefore ends a few seconds
after the server gets a stop signal, and the browser resumes with a new request. Otherwise it stays
open until the task ends or an error occurs, because not every client is able to resume.
"""

import asyncio
import json
import logging
import math
import time
from collections.abc import AsyncGenerator, Iterable
from http import HTTPStatus
from types import UnionType
from typing import Any
from uuid import UUID

from taskq.app.event_format import END_SUFFIX, end_event, event, item_event
from taskq.app.sending import Addressee
from taskq.app.server_stop import server_stop
from taskq.app.values import Value, opened_value
from taskq.client.features.talking import TimeLimit
from taskq.client.handle import BaseHandle
from taskq.client.output import (
    WAIT_SECONDS,
    Again,
    Follower,
    plain_text,
)
from taskq.client.runtime.real_sleep import real_sleep_async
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

log = logging.getLogger(__name__)

# After this long without an event, a comment is sent so that proxies keep the connection open.
QUIET_SECONDS = 15.0
_KEEP_ALIVE_COMMENT = b":\n\n"
# How long a response waits for a task that the cluster does not have. Such a task may still be in
# an outbox, because a browser is often faster than the relay.
ARRIVAL_SECONDS = 5.0
# Meanwhile, the pause between two reads doubles from the minimum to the maximum.
_PAUSE_SECONDS_MIN = 0.025
_PAUSE_SECONDS_MAX = 0.5
# Separates the two parts of an event id "CURSOR@TASK_ID". A stream can select its task by a unique
# key, which the task holds only until it ends. The key may thus be gone when the browser
# reconnects. So if such a response ends early, its last event id includes the task's id.
_TASK_MARK = "@"

# A browser reconnects whenever a stream closes, and `retry` sets the delay in milliseconds. No
# event can tell the browser not to reconnect, so a finished stream sets a very long delay instead.
_RETRY_SOON = b"retry: 1000\n"
_RETRY_TOMORROW = b"retry: 86400000\n"


def server_sent_events(
    task: BaseHandle[Any] | TaskSpec[Any],
    last_event_id: str | None,
    *,
    values: Iterable[Value[Any]] = (),
) -> AsyncGenerator[bytes]:
    """Streams the output, progress and end of a task to a browser.

    [The guide](guides/output.md#stream-to-a-browser-with-server-sent-events) has an example.

    - `task`: a handle or a spec. A spec selects the task that holds the spec's unique key.
    - `last_event_id`: the request's header `Last-Event-ID`, or None if it has none.
    - `values`: the `Value`s that the browser may see.

    Returns an async generator of bytes. Pass it to a streaming response of the type
    `text/event-stream`. If the web server gets a signal to stop, the response ends within five
    seconds. If the task is still running then, a browser reconnects by itself and misses nothing.

    Raises TypeError or ValueError for invalid arguments. Later errors end the stream. A missing
    task is an error only after five seconds, because it may still be in an outbox.
    """
    _check_type("task", task, BaseHandle | TaskSpec, "be a handle or a spec")
    _check_type("last_event_id", last_event_id, str | None, "be a string or None")
    _check_type("values", values, Iterable, "be a list")
    published = list(values)
    for value in published:
        _check_type("values", value, Value, "contain only taskq.Value objects")
    names = [value.name for value in published]
    addressee = Addressee(task, queue=None, app=None, argument="task")
    return _EventStream(addressee, names).events(last_event_id or "0")


def _check_type(
    argument: str, value: object, expected_type: type | UnionType, requirement: str
) -> None:
    if not isinstance(value, expected_type):
        raise TypeError(f"{argument}: must {requirement}, not {type(value).__name__}")


class _EventStream:
    """Produces the events of one HTTP response.

    At most two reads from the cluster are in progress: one for the output and one for the values. A
    new read starts only when the web framework asks for more data. So nothing piles up for a slow
    browser, and nothing keeps running if the framework drops the generator without closing it.
    """

    def __init__(self, addressee: Addressee, names: list[str]) -> None:
        # Identifies the task. `addressee.to` is its id, or else the pair (queue, unique key).
        self._addressee = addressee
        self._client = addressee.async_core()
        # Tracks the position in the output. Its `task_id` is empty until the task has been found.
        # Its `state` is the task's state, or None until the first read has returned.
        self._follower = self._new_follower(task_id=b"", cursor=0)
        # For each value's name, the version that was last sent to the browser.
        self._versions = dict.fromkeys(names, 0)
        # The cluster's latest reply to a read of the values, if any.
        self._values: ValuePage | None = None
        # The reads whose events have not been sent yet, under the keys "output" and "values".
        self._reads: dict[str, asyncio.Task[bytes]] = {}
        # The task that the browser's previous response followed, if the browser names one.
        self._previous_task: UUID | None = None

    async def events(self, last_event_id: str) -> AsyncGenerator[bytes]:
        """Yields the response's body in chunks. An event is never split between chunks."""
        try:
            with server_stop() as stopped:
                yield _RETRY_SOON + self._resume(last_event_id.removesuffix(END_SUFFIX))
                # Continue until the output has ended, and the events of its last read are sent.
                while "output" in self._reads or not self._follower.is_over:
                    if stopped.done():
                        yield self._early_end()
                        return
                    yield await self._next(stopped)
            last_values = await self._last_values()
            yield last_values + _RETRY_TOMORROW + end_event(self._follower)
        except (ConnectionFailed, OutcomeUnknown, Unavailable) as error:
            log.warning("A stream of events was closed, so that its client reconnects: %s", error)
        except NotFound:
            yield _problem(ErrorCode.NOT_FOUND, HTTPStatus.NOT_FOUND, "there is no such task")
        except Exception:
            # The error's text may be confidential, so it goes only to the log.
            log.exception("A stream of events has failed.")
            yield _problem("INTERNAL", HTTPStatus.INTERNAL_SERVER_ERROR, "see the server's log")
        finally:
            for read in self._reads.values():
                was_pending = read.cancel()
                if not was_pending and not read.cancelled():
                    read.exception()  # Retrieve any exception, so that asyncio does not log it.

    def _new_follower(self, task_id: bytes, cursor: int | str) -> Follower:
        return Follower(task_id, cursor, progress=True, decode=self._text)

    def _resume(self, event_id: str) -> bytes:
        """Moves to the position after the browser's last event, and returns the first chunk."""
        cursor, mark, task_id = event_id.partition(_TASK_MARK)
        validated_id = cursor
        try:
            self._follower = self._new_follower(task_id=b"", cursor=cursor)
            if mark:
                self._previous_task = UUID(task_id)
                validated_id += f"{_TASK_MARK}{self._previous_task}"
        except ValueError:
            return self._start_over()
        # Some clients forget the last id unless the new response repeats it.
        return f"id: {validated_id}\n\n".encode()

    def _early_end(self) -> bytes:
        """Returns the last chunk of a response that ends before its task does."""
        # Finished reads have already advanced the cursor, so their events must be sent now.
        chunk = self._take_events() + _RETRY_SOON
        is_found_by_key = not isinstance(self._addressee.to, UUID)
        if is_found_by_key and self._follower.state is not None:
            task_id = UUID(bytes=self._follower.task_id)
            chunk += f"id: {self._follower.cursor}{_TASK_MARK}{task_id}\n".encode()
        return chunk + b"\n"

    def _start_over(self) -> bytes:
        """Rewinds after an invalid cursor. Returns an event that clears the browser's text."""
        self._follower = self._new_follower(self._follower.task_id, cursor=0)
        return item_event(Again(cursor="0"))

    async def _next(self, stopped: asyncio.Future[None]) -> bytes:
        """Waits for the next events and returns them, or a keep-alive comment if none arrive."""
        reads = self._reads
        if "output" not in reads:
            is_task_found = self._follower.state is not None
            read = self._read_output if is_task_found else self._read_first_output
            reads["output"] = asyncio.create_task(read())
        if "values" not in reads and self._may_values_change():
            reads["values"] = asyncio.create_task(self._read_values(timeout=None))
        awaited: list[asyncio.Future[Any]] = [stopped, *reads.values()]
        await asyncio.wait(awaited, timeout=QUIET_SECONDS, return_when=asyncio.FIRST_COMPLETED)
        return self._take_events() or _KEEP_ALIVE_COMMENT

    def _take_events(self) -> bytes:
        """Removes the reads that have finished, and returns their events."""
        reads = self._reads
        done = [name for name in ("output", "values") if name in reads and reads[name].done()]
        return b"".join(reads.pop(name).result() for name in done)

    def _may_values_change(self) -> bool:
        """Returns whether to start another read of the values.

        Once the task has ended, such a read returns immediately. Repeating it would be a busy loop.
        """
        has_ended = self._values is not None and self._values.state in FINAL_STATES
        is_task_found = self._follower.state is not None
        return bool(self._versions) and is_task_found and not has_ended

    async def _read_first_output(self) -> bytes:
        """Works like `_read_output`, but waits up to `ARRIVAL_SECONDS` for a missing task."""
        deadline = time.monotonic() + ARRIVAL_SECONDS
        pause = _PAUSE_SECONDS_MIN
        while True:
            try:
                return await self._read_output()
            except NotFound:
                seconds_left = deadline - time.monotonic()
                if seconds_left <= 0:
                    raise
            await real_sleep_async(min(pause, seconds_left))
            pause = min(2 * pause, _PAUSE_SECONDS_MAX)

    async def _read_output(self) -> bytes:
        """Waits for new output or progress, and returns it as events."""
        follower = self._follower
        channel = self._client.channel
        if not follower.task_id:
            follower.task_id = await self._find_task()
        if follower.state is None:
            # The first read must return at once, because the values are only read after it.
            wait_seconds = 0.0
        else:
            wait_seconds = channel.wait_seconds(WAIT_SECONDS, follower.task_id)
        request = follower.request(math.ceil(wait_seconds * 1000))
        try:
            page = await self._client.call(request, wait_seconds + channel.timeout)
        except RequestRefused as error:
            if error.code != ErrorCode.WRONG_STATE:
                raise
            return self._start_over()  # The cursor is not a position in this task's output.
        if self._values is not None:
            # Refresh the task state that `_may_values_change` tests. A failed task can be started
            # again, and reading its values must then resume.
            self._values = self._values._replace(state=page.state)
        return b"".join(map(item_event, follower.take(page)))

    async def _find_task(self) -> bytes:
        """Returns the id of the task to stream, preferring the task of the previous response."""
        previous = self._previous_task
        if previous is not None and await self._has_unique_key(previous):
            return previous.bytes
        return await self._addressee.task_id(self._client, TimeLimit(None))

    async def _has_unique_key(self, task_id: UUID) -> bool:
        """Returns whether a task was submitted with the spec's queue and unique key.

        The id comes from the browser, which must not be able to read the output of other tasks.
        """
        try:
            details: TaskDetails = await self._client.call(DescribeTask(task_id.bytes))
        except NotFound:
            return False
        queue_and_key = (details.tasks[0].queue, details.terms.get("unique"))
        return queue_and_key == self._addressee.to

    def _text(self, data: bytes, content_type: str) -> str | None:
        """Decrypts and decodes one piece of output."""
        clear = opened_output(
            self._addressee.encryption, data, content_type, sealed.OUTPUT, self._follower.task_id
        )
        return None if clear is None else plain_text(clear, content_type)

    async def _read_values(self, timeout: float | None) -> bytes:
        """Waits for the task's values to change, and returns an event for each changed value."""
        name_filter = ""  # An empty name requests all values.
        if len(self._versions) == 1:
            (name_filter,) = self._versions
        # The cluster replies once the values differ from this version.
        known_version = 0 if self._values is None else self._values.version
        query = ReadValues(self._follower.task_id, name_filter, known_version, reveal=True)
        page: ValuePage = await TimeLimit(timeout).wait(self._client, query)
        self._values = page
        values = list(page.values)
        # Values that did not fit into the reply are fetched individually.
        for name in page.omitted:
            if name in self._versions:
                single: ValuePage = await self._client.call(query._replace(name=name))
                values += single.values
        events = []
        for name, version, data in values:
            if name in self._versions and self._versions[name] != version:
                self._versions[name] = version
                clear = opened_value(self._addressee, query.task_id, name, data)
                events.append(event("value", {"name": name, "value": json.loads(clear)}))
        return b"".join(events)

    async def _last_values(self) -> bytes:
        """Returns the remaining value events after the task has ended."""
        events = b""
        if "values" in self._reads:
            events = await self._reads.pop("values")
        if not self._versions:
            return b""
        # Read once more, because the previous reply may predate the task's last `Value.set`.
        return events + await self._read_values(timeout=0)


def _problem(code: str, status: HTTPStatus, detail: str) -> bytes:
    document = {"type": code, "title": status.phrase, "status": status.value, "detail": detail}
    return _RETRY_TOMORROW + event("problem", document)
