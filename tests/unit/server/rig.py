"""Runs a server's real sessions, dispatcher and protocol, with lists in place of sockets."""

from typing import Any

from cluster.server.access.access import Access
from cluster.server.connections.session import ClientSession
from cluster.server.connections.tcp import BrokerServer
from cluster.server.requests.quota import Quota
from taskq import commands
from taskq.protocol.codec import NO_REQUEST, Push, Reply
from taskq.protocol.connection import ClientConnection
from taskq.results import HelloReply
from tests.unit.server.memory_replica import MemoryReplica
from tests.unit.server.virtual_loop import VirtualLoop


class Pipe:
    """An in-memory transport. The test decides whether its peer reads what the server writes."""

    def __init__(self, loop: VirtualLoop, session: ClientSession) -> None:
        self._loop = loop
        self._session = session
        self.written: list[bytes] = []
        self.unread = 0
        self.reads = True  # whether the peer reads everything at once
        self.paused = False
        self.closing = False
        self.aborted = False
        self.lost = False
        self._high_water = 65_536
        self._low_water = 16_384
        self._is_writing_paused = False

    def set_write_buffer_limits(self, high: int, low: int) -> None:
        self._high_water = high
        self._low_water = low

    def get_write_buffer_size(self) -> int:
        return self.unread

    def write(self, data: bytes) -> None:
        if self.closing:
            return
        self.written.append(data)
        if not self.reads:
            self.unread += len(data)
            if self.unread > self._high_water and not self._is_writing_paused:
                self._is_writing_paused = True
                self._session.pause_writing()

    def drain(self) -> None:
        """Makes the peer read everything, now and from now on."""
        self.reads = True
        self.unread = 0
        if self._is_writing_paused:
            self._is_writing_paused = False
            self._session.resume_writing()

    def pause_reading(self) -> None:
        assert not self.paused
        self.paused = True

    def resume_reading(self) -> None:
        assert self.paused
        self.paused = False

    def get_extra_info(self, _: str) -> None:
        """Returns None, because there is no socket."""

    def is_closing(self) -> bool:
        return self.closing

    def close(self) -> None:
        if not self.closing:
            self.closing = True
            if not self.unread:
                self._loop.call_soon(self._report_loss)

    def abort(self) -> None:
        if not self.aborted:
            self.closing = True
            self.aborted = True
            self._loop.call_soon(self._report_loss)

    def _report_loss(self) -> None:
        if not self.lost:
            self.lost = True
            self._session.connection_lost(None)


class Peer:
    """A client of the server. It keeps replies in `answers`, and pushes in `pushes`."""

    def __init__(self, rig: Rig, *, greet: bool = True, key: str | None = None) -> None:
        self._rig = rig
        self.session = rig.server.session()
        self.pipe = Pipe(rig.loop, self.session)
        self.connection = ClientConnection()
        self.answers: dict[int, Any] = {}
        self.pushes: list[Any] = []
        self.news: list[str] = []  # the leaders that the node has announced
        self.session.connection_made(self.pipe)
        self._read_count = 0
        if greet:
            self.receive(self.connection.greet("test", key))

    def receive(self, data: bytes) -> None:
        """Delivers bytes to the server, and reads what it replies."""
        self.session.data_received(data)
        self._rig.loop.settle()
        self.read()

    def read(self) -> None:
        """Decodes and stores what the server has written since the last call."""
        for data in self.pipe.written[self._read_count :]:
            for event in self.connection.receive(data):
                self._store(event)
        self._read_count = len(self.pipe.written)

    def _store(self, event: Any) -> None:
        if isinstance(event, Push):
            self.pushes.append(event.command)
            return
        assert isinstance(event, Reply)
        if event.request_id == NO_REQUEST and isinstance(event.value, HelloReply):
            self.news.append(event.value.leader)
            return
        assert event.request_id not in self.answers, "answered twice"
        self.answers[event.request_id] = event.value

    def send(self, *requests: Any, deadline_ms: int = 0) -> list[int]:
        """Sends several requests in one chunk, and returns their ids."""
        encoded = [self.connection.request(command, deadline_ms) for command in requests]
        self.receive(b"".join(frame for _, frame in encoded))
        return [request_id for request_id, _ in encoded]

    def ask(self, command: Any) -> Any:
        """Sends a request, and returns its reply, which must arrive without any time passing."""
        (request_id,) = self.send(command)
        return self.answers[request_id]

    def answer(self, request_id: int) -> Any:
        """Returns the reply to a request, or None if there is none yet."""
        self._rig.loop.settle()
        self.read()
        return self.answers.get(request_id)

    def hang_up(self) -> None:
        self.pipe.abort()
        self._rig.loop.settle()


class Rig:
    """A server with an in-memory replica, on a loop whose time the test advances."""

    def __init__(
        self,
        access: Access | None = None,
        *,
        loop: VirtualLoop | None = None,
        replica: MemoryReplica | None = None,
        **quota: Any,
    ) -> None:
        self.loop = loop or VirtualLoop()
        self.replica = replica or MemoryReplica(self.loop)
        self.failures: list[BaseException] = []
        self.server = BrokerServer(
            self.replica,
            access or Access(enabled=False),
            Quota(**quota),
            server_version="1.2.3",
            on_failure=self.failures.append,
            loop=self.loop,
        )
        self.server.sessions.start()

    def peer(self, **options: Any) -> Peer:
        return Peer(self, **options)


def task_id(number: int) -> bytes:
    return number.to_bytes(16, "big")


def submit(number: int, queue: str = "q", **fields: Any) -> commands.SubmitTask:
    return commands.SubmitTask(task_id(number), queue, **fields)


def claim(
    number: int = 1, *queues: str, worker: bytes = b"w" * 16, **fields: Any
) -> commands.ClaimTask:
    fields.setdefault("wait_ms", 10_000)
    return commands.ClaimTask(worker, number, number, list(queues) or ["q"], **fields)
