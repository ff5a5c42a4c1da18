"""Streams the activity of a queue as server-sent events, at `/v1/events`.

There are two types of event:

- `queue`: the queue's counts have changed. This is sent at most once a second.
- `dead`: a task has failed for good.

The `id` of an event is a cursor into the list of dead tasks, which `dead_letters.py` calls a place.
A client can resume from that cursor on any node. A subscriber that reads too slowly is
disconnected, and then resumes from the last `id` that it received.
"""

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

# How often the node is polled.
POLL_SECS = 1.0
# The maximum number of events and bytes that are buffered for one subscriber.
EVENT_COUNT_MAX = 1000
WAITING_SIZE_MAX = 8 * MIB


class _Subscriber:
    """Buffers the events that have not been sent to one client yet."""

    def __init__(self, queue: str, answer: ResponseSender) -> None:
        self.queue = queue
        self.answer = answer
        self._events: asyncio.Queue[bytes | None] = asyncio.Queue()
        self._size = 0
        self._has_ended = False

    def put(self, event: bytes) -> None:
        """Buffers an event, or ends the stream if the buffer is full."""
        if self._events.qsize() >= EVENT_COUNT_MAX or self._size >= WAITING_SIZE_MAX:
            self.end()
        if not self._has_ended:
            self._events.put_nowait(event)
            self._size += len(event)

    async def get(self) -> bytes | None:
        """Waits for the next event, and returns None at the end of the stream."""
        event = await self._events.get()
        self._size -= len(event or b"")
        return event

    def end(self) -> None:
        """Ends the stream after the events that are already buffered."""
        if not self._has_ended:
            self._has_ended = True
            self._events.put_nowait(None)


class Events:
    """Serves the event streams of one gateway.

    While there are subscribers, a single background loop polls the node for all of them.
    """

    def __init__(self, context: Context, streams: Streams) -> None:
        self._streams = streams
        self._broker: Broker = context.broker
        self._stopping = context.stopping
        self._subscribers: set[_Subscriber] = set()
        self._cursor = b""  # the cursor after the last dead task that was published
        self._latest_counts: dict[str, bytes] = {}  # queue name -> its latest `queue` event
        self._polling: asyncio.Task[None] | None = None
        self._poll_lock = asyncio.Lock()  # keeps subscribers from joining during a poll

    async def answer(self, request: Request) -> Response:
        """Answers `GET /v1/events?queue=`."""
        caller = caller_of(request)
        rights = await body_of(request).admit(caller)
        check_accept(request, EVENT_STREAM)
        queue = _queue_of(request)
        cursor = _cursor_of(request)
        # This query only checks that the API key may read the queue.
        await self._broker.call(caller, ListTasks(queue, limit=1, stale=True))
        if request.method == "HEAD":
            return Response(media_type=EVENT_STREAM)
        events = self._stream(_Subscriber(queue, body_of(request).answer), cursor)
        return self._streams.response(events, caller, rights, self._broker.event_stream(caller))

    async def _stream(self, subscriber: _Subscriber, cursor: bytes | None) -> AsyncGenerator[bytes]:
        """Yields the dead tasks that the client has missed since `cursor`, and then live events."""
        queue = subscriber.queue
        yield RETRY + b"\n"  # tells the client how soon to reconnect
        try:
            live_cursor = await self._join(subscriber)
            if cursor is None:
                # Give a new client a cursor to resume from. An event without data is invisible to
                # the client's application, but its id is remembered.
                yield f"id: {live_cursor.hex()}\n\n".encode()
            # A resuming client, which has a cursor, first catches up with the live events.
            while cursor is not None and cursor < live_cursor:
                tasks, cursor = await next_dead(self._broker, cursor, subscriber.answer.reservation)
                if not tasks:
                    break
                for event in _dead_events(queue, tasks, cursor):
                    yield event
                # Free this page, and the memory that `next_dead` reserved for it.
                del tasks
                subscriber.answer.release()
            subscriber.answer.release()  # in case the loop ended with `break`
            while (live_event := await subscriber.get()) is not None:
                yield live_event
        except TaskqError as error:
            log.info("a stream of events ended", queue=queue, why=str(error))
        finally:
            self._subscribers.discard(subscriber)

    async def _join(self, subscriber: _Subscriber) -> bytes:
        """Subscribes a client to live events, and returns the cursor at which they begin."""
        async with self._poll_lock:
            if not self._subscribers:
                self._cursor = await end_of_dead(self._broker)
                self._latest_counts.clear()
            self._subscribers.add(subscriber)
            if self._polling is None:
                self._polling = asyncio.create_task(self._poll_while_subscribed())
            if subscriber.queue in self._latest_counts:
                subscriber.put(self._latest_counts[subscriber.queue])
            return self._cursor

    async def _poll_while_subscribed(self) -> None:
        while self._subscribers and not self._stopping.is_set():
            try:
                async with self._poll_lock:
                    await self._poll()
            except TaskqError as error:
                log.warning("events are delayed because the node does not answer", why=str(error))
            await asyncio.sleep(POLL_SECS)
        self._polling = None
        for subscriber in self._subscribers:
            subscriber.end()

    async def _poll(self) -> None:
        """Publishes newly dead tasks and changed queue counts."""
        tasks, self._cursor = await next_dead(self._broker, self._cursor)
        queues = {subscriber.queue for subscriber in self._subscribers}
        for queue in queues & {task.queue for task in tasks}:
            for event in _dead_events(queue, tasks, self._cursor):
                self._publish(queue, event)
        for queue in queues:
            view = await _view_of(self._broker, queue)
            if view is None:
                continue
            event = _event("queue", view)
            if self._latest_counts.get(queue) != event:
                self._latest_counts[queue] = event
                self._publish(queue, event)

    def _publish(self, queue: str, event: bytes) -> None:
        for subscriber in self._subscribers:
            if subscriber.queue == queue:
                subscriber.put(event)


def _queue_of(request: Request) -> str:
    """Returns the request's `queue` parameter, or raises Problem if the query is invalid."""
    names = [name for name, _ in request.query_params.multi_items()]
    if names != ["queue"]:
        raise BadRequest("queue: is required, and must be the only parameter")
    try:
        queue: str = fields_by_name(ListTasks)["queue"].read(request.query_params["queue"])
    except ValueError as error:
        raise BadRequest(str(error)) from error
    return queue


def _cursor_of(request: Request) -> bytes | None:
    """Returns the cursor in the header `Last-Event-ID`, or None if the header is missing.

    Raises Problem if the cursor is invalid.
    """
    text = request.headers.get("last-event-id")
    if not text:
        return None
    try:
        cursor = bytes.fromhex(text)
    except ValueError:
        cursor = b""  # fails the length check below
    if len(cursor) != PLACE_SIZE:
        raise BadRequest("Last-Event-ID: must be the id of an event")
    return cursor


def _dead_events(queue: str, tasks: list[TaskView], cursor: bytes) -> Iterator[bytes]:
    """Yields a `dead` event for each of `tasks` that belongs to `queue`.

    Only the last event has an id, because `cursor` is the position after all of `tasks`.
    """
    queue_tasks = [task for task in tasks if task.queue == queue]
    for task in queue_tasks:
        if task is queue_tasks[-1]:
            yield _event("dead", task, place_for(task, cursor))
        else:
            yield _event("dead", task)


def _event(kind: str, view: QueueView | TaskView, cursor: bytes | None = None) -> bytes:
    return event_text(kind, finish(reply_text(view)), None if cursor is None else cursor.hex())


async def _view_of(broker: Broker, queue: str) -> QueueView | None:
    """Returns the counts of a queue, or None if the queue does not exist."""
    # A listing starts after its cursor, so build a cursor that sorts just before the name. For
    # "mail", that is "maik~~". "~" sorts after every character that a queue name may contain.
    previous_character = chr(ord(queue[-1]) - 1)
    before = f"{queue[:-1]}{previous_character}~~".encode()
    page = await broker.call(GATEWAY, ListQueues(before, limit=1, stale=True))
    first: QueueView | None = next(iter(page.queues), None)
    if first is not None and first.name == queue:
        return first
    return None
