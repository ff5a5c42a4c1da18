"""What happens in a queue, as server-sent events.

    event: queue    its counts have changed, at most once a second
    event: dead     a task is dead; `id` is the place from which a client can go on, at any node

A subscriber that is too slow is cut off, and goes on from the last `id` that it has seen.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Iterator

import structlog
from starlette.requests import Request
from starlette.responses import Response

from cluster.gateway.http.body import ResponseSender, body_of
from cluster.gateway.http.caller import caller_of
from cluster.gateway.http.problem import BadRequest
from cluster.gateway.rest.dead_letters import PLACE_SIZE, end_of_dead, next_dead, place_for
from cluster.gateway.rest.documents import fields_by_name, reply_text
from cluster.gateway.rest.requests import check_accept
from cluster.gateway.rest.streams import EVENT_STREAM, RETRY, Streams, event_text
from cluster.gateway.upstream.broker import GATEWAY, Broker
from cluster.gateway.upstream.context import Context
from taskq.commands import ListQueues, ListTasks
from taskq.errors import TaskqError
from taskq.limits import MIB
from taskq.primitives.slices import finish
from taskq.results import QueueView, TaskView

log = structlog.get_logger(__name__)

LOOK_SECS = 1.0
# What may wait for one subscriber. Subscribers of the same queue share the bytes.
EVENT_COUNT_MAX = 1000
WAITING_SIZE_MAX = 8 * MIB


class _Subscriber:
    """One client: what it has yet to be sent. None ends the stream."""

    def __init__(self, queue: str, answer: ResponseSender) -> None:
        self.queue = queue
        self.answer = answer
        self._events: asyncio.Queue[bytes | None] = asyncio.Queue()
        self._size = 0
        self._has_ended = False

    def put(self, event: bytes) -> None:
        """Sends an event soon. If too much waits, the stream ends behind that."""
        if self._events.qsize() >= EVENT_COUNT_MAX or self._size >= WAITING_SIZE_MAX:
            self.end()
        if not self._has_ended:
            self._events.put_nowait(event)
            self._size += len(event)

    async def get(self) -> bytes | None:
        """The next event."""
        event = await self._events.get()
        self._size -= len(event or b"")
        return event

    def end(self) -> None:
        """Ends the stream behind the events that wait."""
        if not self._has_ended:
            self._has_ended = True
            self._events.put_nowait(None)


class Events:
    """Polls this node once a second for all subscribers together, and only while there are any."""

    def __init__(self, context: Context, streams: Streams) -> None:
        self._streams = streams
        self._broker: Broker = context.broker
        self._stopping = context.stopping
        self._subscribers: set[_Subscriber] = set()
        self._place = b""
        self._shown: dict[str, bytes] = {}
        self._polling: asyncio.Task[None] | None = None
        self._changing = asyncio.Lock()

    async def answer(self, request: Request) -> Response:
        """Answers `GET /v1/events?queue=`."""
        caller = caller_of(request)
        rights = await body_of(request).admit(caller)
        check_accept(request, EVENT_STREAM)
        queue = _queue_of(request)
        place = _place_of(request)
        # The node refuses this if the key must not see the queue.
        await self._broker.call(caller, ListTasks(queue, limit=1, stale=True))
        if request.method == "HEAD":
            return Response(media_type=EVENT_STREAM)
        events = self._stream(_Subscriber(queue, body_of(request).answer), place)
        return self._streams.response(events, caller, rights, self._broker.event_stream(caller))

    async def _stream(
        self, subscriber: _Subscriber, place: bytes | None
    ) -> AsyncGenerator[bytes, None]:
        queue = subscriber.queue
        yield RETRY + b"\n"
        try:
            joined = await self._join(subscriber)
            if place is None:
                # An event without data is not shown to anybody, and its id counts all the same.
                yield f"id: {joined.hex()}\n\n".encode()
            while place is not None and place < joined:
                tasks, place = await next_dead(self._broker, place, subscriber.answer.room)
                if not tasks:
                    break
                for event in _dead(queue, tasks, place):
                    yield event
                del tasks
                subscriber.answer.release()
            subscriber.answer.release()
            while (found := await subscriber.get()) is not None:
                yield found
        except TaskqError as error:
            log.info("a stream of events ended", queue=queue, why=str(error))
        finally:
            self._subscribers.discard(subscriber)

    async def _join(self, subscriber: _Subscriber) -> bytes:
        """The subscriber gets what happens from now on; the place where that begins."""
        async with self._changing:
            if not self._subscribers:
                self._place = await end_of_dead(self._broker)
                self._shown.clear()
            self._subscribers.add(subscriber)
            if self._polling is None:
                self._polling = asyncio.create_task(self._poll_while_subscribed())
            if subscriber.queue in self._shown:
                subscriber.put(self._shown[subscriber.queue])
            return self._place

    async def _poll_while_subscribed(self) -> None:
        while self._subscribers and not self._stopping.is_set():
            try:
                async with self._changing:
                    await self._poll()
            except TaskqError as error:
                log.warning("events are delayed because the node does not answer", why=str(error))
            await asyncio.sleep(LOOK_SECS)
        self._polling = None
        for subscriber in self._subscribers:
            subscriber.end()

    async def _poll(self) -> None:
        tasks, self._place = await next_dead(self._broker, self._place)
        wanted = {subscriber.queue for subscriber in self._subscribers}
        for queue in wanted & {task.queue for task in tasks}:
            for event in _dead(queue, tasks, self._place):
                self._publish(queue, event)
        for queue in wanted:
            view = await _view_of(self._broker, queue)
            if view is None:
                continue
            event = _event("queue", view)
            if self._shown.get(queue) != event:
                self._shown[queue] = event
                self._publish(queue, event)

    def _publish(self, queue: str, event: bytes) -> None:
        for subscriber in self._subscribers:
            if subscriber.queue == queue:
                subscriber.put(event)


def _queue_of(request: Request) -> str:
    """The parameter `queue`. Raises Problem."""
    names = [name for name, _ in request.query_params.multi_items()]
    if names != ["queue"]:
        raise BadRequest("queue: is required, and must be the only parameter")
    try:
        queue: str = fields_by_name(ListTasks)["queue"].read(request.query_params["queue"])
    except ValueError as error:
        raise BadRequest(str(error)) from error
    return queue


def _place_of(request: Request) -> bytes | None:
    """Where a subscriber goes on. Raises Problem."""
    text = request.headers.get("last-event-id")
    if not text:
        return None
    try:
        place = bytes.fromhex(text)
    except ValueError:
        place = b""
    if len(place) != PLACE_SIZE:
        raise BadRequest("Last-Event-ID: must be the id of an event")
    return place


def _dead(queue: str, tasks: list[TaskView], place: bytes) -> Iterator[bytes]:
    """Events for those of the queue. The last has the place, from which all were seen."""
    own = [task for task in tasks if task.queue == queue]
    for task in own:
        yield _event("dead", task, place_for(task, place) if task is own[-1] else None)


def _event(kind: str, view: QueueView | TaskView, place: bytes | None = None) -> bytes:
    return event_text(kind, finish(reply_text(view)), None if place is None else place.hex())


async def _view_of(broker: Broker, queue: str) -> QueueView | None:
    """The queue, if it is there. Its listing begins with the first name behind a cursor."""
    before = f"{queue[:-1]}{chr(ord(queue[-1]) - 1)}~~".encode()
    page = await broker.call(GATEWAY, ListQueues(before, 1, stale=True))
    found = next(iter(page.queues), None)
    return found if found is not None and found.name == queue else None
