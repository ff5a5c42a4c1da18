"""What happens in a queue, as server-sent events.

    event: queue    its counts have changed, at most once a second
    event: dead     a task is dead; `id` is the place from which a reader can go on, at any node

One feed looks for all readers, once a second, at the state of its own node, and only while there
are readers. A reader that is too slow is cut off and goes on from the last `id` that it has seen.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator

import structlog
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse

from cluster.gateway.broker import GATEWAY, Broker, Caller
from cluster.gateway.http.caller import caller_of
from cluster.gateway.http.problem import Problem
from cluster.gateway.interface import Context
from cluster.gateway.rest.dead_letters import PLACE_SIZE, end_of_dead, next_dead
from cluster.gateway.rest.documents import fields_by_name, write_reply
from cluster.gateway.rest.requests import check_accept
from taskq.commands import ListQueues, ListTasks
from taskq.errors import ErrorCode, TaskqError
from taskq.results import QueueView, TaskView

log = structlog.get_logger(__name__)

EVENT_STREAM = "text/event-stream"
LOOK_SECS = 1.0
# A comment is sent if nothing else was, so that proxies keep the connection. The key is checked
# again, too.
QUIET_SECS = 15.0
READER_COUNT_MAX = 100
EVENT_COUNT_MAX = 1000
_RETRY = b"retry: 1000\n\n"


class _Reader:
    """One client: what it has yet to be sent. None ends the stream."""

    def __init__(self, queue: str) -> None:
        self.queue = queue
        self.events: asyncio.Queue[bytes | None] = asyncio.Queue(EVENT_COUNT_MAX)

    def put(self, event: bytes) -> None:
        """Sends an event soon. If too many wait, the stream ends behind them."""
        if self.events.qsize() < EVENT_COUNT_MAX - 1:
            self.events.put_nowait(event)
        elif not self.events.full():
            self.events.put_nowait(None)


class Events:
    """See the module."""

    def __init__(self, context: Context) -> None:
        self._broker: Broker = context.broker
        self._stopping = context.stopping
        self._readers: set[_Reader] = set()
        self._place = b""
        self._shown: dict[str, bytes] = {}
        self._looking: asyncio.Task[None] | None = None
        self._changing = asyncio.Lock()

    async def answer(self, request: Request) -> Response:
        """Answers `GET /v1/events?queue=`."""
        check_accept(request, EVENT_STREAM)
        caller = caller_of(request)
        queue = _queue_of(request)
        place = _place_of(request)
        await self._check(caller, queue)
        if request.method == "HEAD":
            return Response(media_type=EVENT_STREAM)
        if len(self._readers) >= READER_COUNT_MAX:
            text = f"the limit of {READER_COUNT_MAX} event streams is reached"
            raise Problem(503, ErrorCode.TOO_MANY_CONNECTIONS, text)
        headers = {"Cache-Control": "no-store", "X-Accel-Buffering": "no"}
        stream = self._stream(caller, queue, place)
        return StreamingResponse(stream, headers=headers, media_type=EVENT_STREAM)

    async def _check(self, caller: Caller, queue: str) -> None:
        """Raises what the node says if the key must not see the queue."""
        await self._broker.call(caller, ListTasks(queue, limit=1, stale=True))

    async def _stream(
        self, caller: Caller, queue: str, place: bytes | None
    ) -> AsyncIterator[bytes]:
        reader = _Reader(queue)
        yield _RETRY
        try:
            joined = await self._join(reader)
            if place is None:
                # An event without data is not shown to anybody, and its id counts all the same.
                yield f"id: {joined.hex()}\n\n".encode()
            while place is not None and place < joined:
                tasks, place = await next_dead(self._broker, place)
                if not tasks:
                    break
                for event in _dead(queue, tasks, place):
                    yield event
            while not self._stopping.is_set():
                try:
                    async with asyncio.timeout(QUIET_SECS):
                        found = await reader.events.get()
                except TimeoutError:
                    await self._check(caller, queue)
                    found = b":\n\n"
                if found is None:
                    return
                yield found
        except TaskqError as error:
            log.info("a stream of events ended", queue=queue, why=str(error))
        finally:
            self._readers.discard(reader)

    async def _join(self, reader: _Reader) -> bytes:
        """The reader gets what happens from now on; the place where that begins."""
        async with self._changing:
            if not self._readers:
                self._place = await end_of_dead(self._broker)
                self._shown.clear()
            self._readers.add(reader)
            if self._looking is None:
                self._looking = asyncio.create_task(self._look_on())
            if reader.queue in self._shown:
                reader.put(self._shown[reader.queue])
            return self._place

    async def _look_on(self) -> None:
        while self._readers and not self._stopping.is_set():
            try:
                async with self._changing:
                    await self._look()
            except TaskqError as error:
                log.warning("events are delayed because the node does not answer", why=str(error))
            await asyncio.sleep(LOOK_SECS)
        self._looking = None
        for reader in self._readers:
            reader.events.put_nowait(None)

    async def _look(self) -> None:
        tasks, self._place = await next_dead(self._broker, self._place)
        for reader in self._readers:
            for event in _dead(reader.queue, tasks, self._place):
                reader.put(event)
        for queue in {reader.queue for reader in self._readers}:
            view = await _view_of(self._broker, queue)
            if view is None:
                continue
            event = _event("queue", write_reply(view))
            if self._shown.get(queue) != event:
                self._shown[queue] = event
                for reader in self._readers:
                    if reader.queue == queue:
                        reader.put(event)


def _queue_of(request: Request) -> str:
    """The parameter `queue`. Raises Problem."""
    names = [name for name, _ in request.query_params.multi_items()]
    if names != ["queue"]:
        text = "queue: is required, and must be the only parameter"
        raise Problem(400, ErrorCode.INVALID_REQUEST, text)
    try:
        queue: str = fields_by_name(ListTasks)["queue"].read(request.query_params["queue"])
    except ValueError as error:
        raise Problem(400, ErrorCode.INVALID_REQUEST, str(error)) from error
    return queue


def _place_of(request: Request) -> bytes | None:
    """Where a reader goes on. Raises Problem."""
    text = request.headers.get("last-event-id")
    if not text:
        return None
    try:
        place = bytes.fromhex(text)
    except ValueError:
        place = b""
    if len(place) != PLACE_SIZE:
        text = "Last-Event-ID: must be the id of an event"
        raise Problem(400, ErrorCode.INVALID_REQUEST, text)
    return place


def _dead(queue: str, tasks: list[TaskView], place: bytes) -> list[bytes]:
    """Events for those of the queue. The last has the place, from which all were seen."""
    own = [task for task in tasks if task.queue == queue]
    last = len(own) - 1
    return [
        _event("dead", write_reply(task), place if number == last else None)
        for number, task in enumerate(own)
    ]


def _event(kind: str, document: object, place: bytes | None = None) -> bytes:
    # JSON has no line feed outside of its texts, and escapes those inside.
    text = json.dumps(document, ensure_ascii=False, separators=(",", ":"))
    where = "" if place is None else f"id: {place.hex()}\n"
    return f"event: {kind}\n{where}data: {text}\n\n".encode()


async def _view_of(broker: Broker, queue: str) -> QueueView | None:
    """The queue, if it is there. Its listing begins with the first name behind a cursor."""
    before = f"{queue[:-1]}{chr(ord(queue[-1]) - 1)}~~".encode()
    page = await broker.call(GATEWAY, ListQueues(before, 1, stale=True))
    found = next(iter(page.queues), None)
    return found if found is not None and found.name == queue else None
