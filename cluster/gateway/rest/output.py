"""The output of a task as server-sent events, and what a worker writes to it.

`taskq.app.events` has the format. A reader that comes back with the `id` of `end` gets 204.

An `id` is a cursor, which holds at every node. Each stream asks its node for the next page once its
client has taken the last one, so nothing piles up for a slow client.
"""

from __future__ import annotations

import base64
from collections.abc import AsyncGenerator
from typing import Annotated, NamedTuple

from starlette.requests import Request
from starlette.responses import Response

from cluster.gateway.http.body import Body, body_of
from cluster.gateway.http.problem import RETRY_STATUSES, BadRequest, problem_from
from cluster.gateway.rest.documents import fields_by_name
from cluster.gateway.rest.requests import check_accept
from cluster.gateway.rest.streams import EVENT_STREAM, HEADERS, RETRY, Streams
from cluster.gateway.upstream.broker import Broker, Caller
from taskq.app.events import END_SUFFIX, end_event, event, item_event, piece_event
from taskq.client.output import Follower, Item, Piece, place_of, step_fields
from taskq.commands import Number
from taskq.errors import TaskqError
from taskq.fields import Content, ListOf, Record, Text
from taskq.limits import FRAME_SIZE_MAX
from taskq.messages import sealed
from taskq.messages.output import (
    PIECE_SIZE_MAX,
    PIECE_WEIGHT,
    VALUE_COUNT_MAX,
    WRITE_WEIGHT_MAX,
    NewValue,
    OutputPage,
    Part,
    ReadOutput,
    ValueName,
    ValueWrite,
    Write,
    WriteOutput,
    WriteValues,
)
from taskq.messages.steps import MaybeName
from taskq.primitives.slices import Steps
from taskq.results import ProgressDone, ProgressOf

# How long one question waits at the node.
WAIT_MS = 20_000

# A character takes up to four bytes.
_Texts = Annotated[list[str], ListOf(Text(PIECE_SIZE_MAX // 4), WRITE_WEIGHT_MAX // PIECE_WEIGHT)]


class RunValue(NamedTuple):
    """A value that a run has set."""

    name: ValueName
    value: Annotated[bytes, Content(FRAME_SIZE_MAX), "JSON of at most `result_size_max` bytes"]


_Values = Annotated[list[RunValue], ListOf(Record(RunValue), VALUE_COUNT_MAX)]


class RunWrite(NamedTuple):
    """What a run has told since its last write. A repeated write changes nothing."""

    sequence: Annotated[Number, "1 for the first write of the run, and one more for each further"]
    pieces: Annotated[_Texts, "its output"] = []  # noqa: RUF012
    lines: Annotated[_Texts, "lines of its log"] = []  # noqa: RUF012
    progress: Annotated[ProgressDone, "how much is done; nil: as before"] = None
    progress_of: ProgressOf = None
    step: Annotated[MaybeName, "the step that wrote the pieces; empty: the task itself"] = ""
    values: Annotated[_Values, "values that it has set"] = []  # noqa: RUF012


def write_command(task_id: bytes, token: int, given: RunWrite) -> WriteOutput | WriteValues:
    """The command for one write. On the wire, an empty piece or line would stand for lost ones."""
    pieces = [text.encode() for text in given.pieces if text]
    lines = [text.encode() or b" " for text in given.lines]
    parts = [Part(given.step, pieces)] if pieces else []
    write = Write(task_id, token, given.sequence, parts, lines, given.progress, given.progress_of)
    if not given.values:
        return WriteOutput([write])  # feature level 3 is enough for this
    return WriteValues([ValueWrite(*write, [NewValue(*one) for one in given.values])])


class Output:
    """Serves the streams of tasks, for REST and for the page."""

    def __init__(self, broker: Broker, streams: Streams) -> None:
        self._broker = broker
        self._streams = streams

    async def answer(self, request: Request, caller: Caller) -> Response:
        """The stream of the task `task_id` in the path. Raises Problem, or as `Broker.call`."""
        body = body_of(request)
        rights = await body.admit(caller)
        check_accept(request, EVENT_STREAM)
        task_id, cursor = _asked_in(request)
        if cursor.endswith(END_SUFFIX):
            return Response(status_code=204, headers=HEADERS)  # an EventSource gives up
        follower = Follower(task_id, cursor, progress=True, decode=_lossless)
        # Some clients forget their last id unless a new stream repeats it.
        first = RETRY + f"id: {cursor}\n\n".encode()
        try:
            first += await self._next(caller, follower, body, 0)
        except TaskqError as error:
            # An EventSource tries again only after the status 200.
            if "last-event-id" not in request.headers or not _is_passing(error):
                raise
            return Response(first, headers=HEADERS, media_type=EVENT_STREAM)
        if request.method == "HEAD":
            return Response(headers=HEADERS, media_type=EVENT_STREAM)
        events = self._events(caller, follower, body, first)
        return self._streams.response(events, caller, rights, self._broker.output_stream(caller))

    async def _events(
        self, caller: Caller, follower: Follower, body: Body, data: bytes
    ) -> AsyncGenerator[bytes, None]:
        while True:
            if data:
                yield data
            data = b""
            body.answer.release()
            if follower.is_over:
                return
            try:
                data = await self._next(caller, follower, body, WAIT_MS)
            except TaskqError as error:
                # Otherwise the client connects again, perhaps to a node that reaches the leader.
                if not _is_passing(error):
                    yield event("problem", problem_from(error).document())
                return

    async def _next(self, caller: Caller, follower: Follower, body: Body, wait_ms: int) -> bytes:
        """The events of the next page. They stay counted until the answer is released."""
        room = body.answer.room
        page = await self._broker.call_in_stream(caller, follower.request(wait_ms), room)
        data = await body.paced(_events_of(follower, page))
        room.count(len(data))
        return data


def _asked_in(request: Request) -> tuple[bytes, str]:
    """The task and the cursor. A browser that connects again keeps its URL, so the header counts
    before the query. Raises Problem."""
    if [name for name, _ in request.query_params.multi_items()] not in ([], ["after"]):
        raise BadRequest("the only parameter is after")
    try:
        task_id = fields_by_name(ReadOutput)["task_id"].read(request.path_params["task_id"])
    except ValueError as error:
        raise BadRequest(str(error)) from None
    last = request.headers.get("last-event-id")
    cursor = last or request.query_params.get("after") or "0"
    try:
        place_of(cursor.removesuffix(END_SUFFIX))
    except ValueError:
        text = f"{'Last-Event-ID' if last else 'after'}: must be the id of an event"
        raise BadRequest(text) from None
    return task_id, cursor


def _is_passing(error: TaskqError) -> bool:
    return problem_from(error).status in RETRY_STATUSES


def _lossless(data: bytes, _content_type: str) -> str:
    return data.decode("utf-8", "surrogateescape")


def _events_of(follower: Follower, page: OutputPage) -> Steps[bytes]:
    events = []
    for item in follower.take(page):
        events.append(_event_of(item))
        yield
    if follower.is_over:
        events.append(end_event(follower))
    return b"".join(events)


def _event_of(item: Item) -> bytes:
    if isinstance(item, Piece):  # it has the bytes as they are stored, which need not be text
        data = item.encode("utf-8", "surrogateescape")
        if sealed.key_id_of(data):
            said = {"encrypted": True, "text_base64": base64.b64encode(data).decode()}
            return event("piece", {**said, **step_fields(item)}, item.cursor)
        return piece_event(item, data.decode("utf-8", "replace"))
    return item_event(item)
