"""Streams the output of a task as server-sent events, and lets REST workers write output.

`taskq.app.events` defines the format of the events.

The `id` of an event is a cursor, from which a client can resume on any node. A client that resumes
from the final `end` event gets the status 204. A stream fetches the next page only after the client
has received the previous page, so nothing piles up for a slow client.
"""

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
from taskq.app.event_format import END_SUFFIX, end_event, event, item_event, piece_event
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
    WriteValues,
)
from taskq.messages.steps import MaybeName
from taskq.primitives.slices import Steps
from taskq.results import ProgressDone, ProgressOf

# How long each long poll for new output waits at the node.
WAIT_MS = 20_000

# The limit for one piece in characters. A character takes up to four bytes.
_PIECE_LENGTH_MAX = PIECE_SIZE_MAX // 4
# Each piece uses at least `PIECE_WEIGHT` of a write's size limit.
_PIECE_COUNT_MAX = WRITE_WEIGHT_MAX // PIECE_WEIGHT
# A list of output pieces or log lines. Both have the same limits.
_Texts = Annotated[list[str], ListOf(Text(_PIECE_LENGTH_MAX), _PIECE_COUNT_MAX)]


class RunValue(NamedTuple):
    """A value that a run has set."""

    name: ValueName
    value: Annotated[bytes, Content(FRAME_SIZE_MAX), "JSON of at most `result_size_max` bytes"]


_Values = Annotated[list[RunValue], ListOf(Record(RunValue), VALUE_COUNT_MAX)]


class RunWrite(NamedTuple):
    """The output, log lines, progress and values that a run has produced since its last write.

    Repeating a write changes nothing.
    """

    sequence: Annotated[Number, "1 for the run's first write, 2 for the second, and so on"]
    pieces: Annotated[_Texts, "new pieces of output"] = []  # noqa: RUF012
    lines: Annotated[_Texts, "new log lines"] = []  # noqa: RUF012
    progress: Annotated[ProgressDone, "how much is done; nil leaves it unchanged"] = None
    progress_of: ProgressOf = None
    step: Annotated[MaybeName, "the step that wrote the pieces; empty for the task itself"] = ""
    values: Annotated[_Values, "values that the run has set"] = []  # noqa: RUF012


def write_command(task_id: bytes, token: int, request: RunWrite) -> WriteValues:
    """Builds the command for one write of the run that holds the lease `token`."""
    # In the protocol, an empty piece or line marks lost output. So skip empty pieces, and send an
    # empty line as a space.
    pieces = [text.encode() for text in request.pieces if text]
    lines = [text.encode() or b" " for text in request.lines]
    parts = [Part(request.step, pieces)] if pieces else []
    write = Write(
        task_id, token, request.sequence, parts, lines, request.progress, request.progress_of
    )
    return WriteValues([ValueWrite(*write, [NewValue(*value) for value in request.values])])


class Output:
    """Serves the output streams of tasks, for both the REST API and the web UI."""

    def __init__(self, broker: Broker, streams: Streams) -> None:
        self._broker = broker
        self._streams = streams

    async def answer(self, request: Request, caller: Caller) -> Response:
        """Responds with the output stream of the task `task_id` in the path.

        Raises Problem for an invalid request, and passes on the errors of `Broker.call`.
        """
        body = body_of(request)
        rights = await body.admit(caller)
        check_accept(request, EVENT_STREAM)
        task_id, cursor = _task_and_cursor_of(request)
        if cursor.endswith(END_SUFFIX):
            return Response(status_code=204, headers=HEADERS)  # stops an EventSource reconnecting
        # The follower tracks the position in the output, and builds the query for each page.
        follower = Follower(task_id, cursor, progress=True, decode=_lossless)
        # Some clients forget their last id unless a new stream repeats it.
        initial_events = RETRY + f"id: {cursor}\n\n".encode()
        try:
            initial_events += await self._next_page(caller, follower, body, wait_ms=0)
        except TaskqError as error:
            is_resuming = "last-event-id" in request.headers
            if is_resuming and _is_temporary(error):
                # Send an empty stream, because an error status stops a browser from reconnecting.
                return Response(initial_events, headers=HEADERS, media_type=EVENT_STREAM)
            raise
        if request.method == "HEAD":
            return Response(headers=HEADERS, media_type=EVENT_STREAM)
        events = self._events(caller, follower, body, initial_events)
        return self._streams.response(events, caller, rights, self._broker.output_stream(caller))

    async def _events(
        self, caller: Caller, follower: Follower, body: Body, data: bytes
    ) -> AsyncGenerator[bytes]:
        """Yields `data`, and then the events of each further page until the task has ended."""
        while True:
            if data:
                yield data
            # Free the sent page, and its reserved memory, before waiting for the next page.
            data = b""
            body.answer.release()
            if follower.is_over:
                return
            try:
                data = await self._next_page(caller, follower, body, WAIT_MS)
            except TaskqError as error:
                # After a temporary error the stream just ends. The client then reconnects, perhaps
                # to a node that can reach the leader.
                if not _is_temporary(error):
                    yield event("problem", problem_from(error).document())
                return

    async def _next_page(
        self, caller: Caller, follower: Follower, body: Body, wait_ms: int
    ) -> bytes:
        """Fetches the next page of output, and returns it as encoded events.

        The events' memory stays reserved until `body.answer.release()` is called.
        """
        reservation = body.answer.reservation
        page = await self._broker.call_in_stream(caller, follower.request(wait_ms), reservation)
        data = await body.paced(_events_of(follower, page))
        reservation.count(len(data))
        return data


def _task_and_cursor_of(request: Request) -> tuple[bytes, str]:
    """Returns the task id and the cursor of a request, or raises Problem.

    `Last-Event-ID` takes precedence over the parameter `after`, because a browser reconnects with
    the original URL.
    """
    parameter_names = [name for name, _ in request.query_params.multi_items()]
    if parameter_names not in ([], ["after"]):
        raise BadRequest("the only parameter is after")
    try:
        task_id = fields_by_name(ReadOutput)["task_id"].read(request.path_params["task_id"])
    except ValueError as error:
        raise BadRequest(str(error)) from None
    last_event_id = request.headers.get("last-event-id")
    cursor = last_event_id or request.query_params.get("after") or "0"
    try:
        place_of(cursor.removesuffix(END_SUFFIX))  # only validates the cursor
    except ValueError:
        source = "Last-Event-ID" if last_event_id else "after"
        raise BadRequest(f"{source}: must be the id of an event") from None
    return task_id, cursor


def _is_temporary(error: TaskqError) -> bool:
    return problem_from(error).status in RETRY_STATUSES


def _lossless(data: bytes, _content_type: str) -> str:
    """Decodes a piece of output in a way that lets `_event_of` recover the original bytes."""
    return data.decode("utf-8", "surrogateescape")


def _events_of(follower: Follower, page: OutputPage) -> Steps[bytes]:
    """Encodes a page as events, and yields after each so that the work can be paused."""
    events = []
    for item in follower.take(page):
        events.append(_event_of(item))
        yield
    if follower.is_over:
        events.append(end_event(follower))
    return b"".join(events)


def _event_of(item: Item) -> bytes:
    if isinstance(item, Piece):
        # Recover the stored bytes, which may be encrypted or may not be valid UTF-8.
        data = item.encode("utf-8", "surrogateescape")
        if sealed.key_id_of(data):
            properties = {"encrypted": True, "text_base64": base64.b64encode(data).decode()}
            return event("piece", {**properties, **step_fields(item)}, item.cursor)
        return piece_event(item, data.decode("utf-8", "replace"))
    return item_event(item)
