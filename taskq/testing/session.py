"""Implements the server side of one connection to the in-memory test broker."""

from collections.abc import Callable
from functools import partial

from taskq import commands
from taskq.checks import why_no_session
from taskq.errors import ErrorCode, ProtocolError, Refusal, refuse
from taskq.limits import FRAME_SIZE_MAX
from taskq.messages.catalogue import Function, GetFunction
from taskq.messages.steps import Wait
from taskq.protocol.codec import Rejected, Request
from taskq.protocol.connection import ServerConnection
from taskq.results import Done, HelloReply, PingReply
from taskq.testing.engine import CLUSTER_ID, NODE_ID, Engine, WaitingRequest

# The idle timeout is announced but never enforced, because a test may be paused in a debugger.
IDLE_TIMEOUT_MS = 3_600_000
REQUESTS_IN_FLIGHT_MAX = 10_000
_WORKER_COMMANDS = (commands.RegisterWorker, commands.ClaimTask, commands.Heartbeat)


class MemorySession:
    """Decodes one client's requests, passes them to the engine, and encodes the replies.

    - `engine`: executes the requests.
    - `find_function`: returns the function that a query names, if an app of the broker defines it.
    - `send`: sends bytes to the client.
    - `hang_up`: closes the connection.
    - `later`: `later(seconds, callback)` schedules a callback in real time.
    - `ends_pauses`: whether a workflow's pause (`Wait.pause_ms`) also ends in real time. Otherwise,
      it ends only when the test advances the broker's clock.
    """

    def __init__(
        self,
        engine: Engine,
        find_function: Callable[[GetFunction], Function | None],
        send: Callable[[bytes], object],
        hang_up: Callable[[], object],
        later: Callable[[float, Callable[[], None]], object],
        *,
        ends_pauses: bool = False,
    ) -> None:
        # The ids of the workers that have used this connection.
        self.workers: set[bytes] = set()
        self._engine = engine
        self._find_function = find_function
        self._send = send
        self._hang_up = hang_up
        self._later = later
        self._ends_pauses = ends_pauses
        self._connection = ServerConnection()
        self._waiting: dict[WaitingRequest, Request] = {}
        self._closed = False

    def receive(self, data: bytes) -> None:
        """Accepts bytes from the client, and executes every request that is now complete."""
        try:
            for request in self._connection.receive(data):
                if isinstance(request, Rejected):
                    # The 0 stands in for the request's type code, which a refusal does not need.
                    self._send(self._connection.reply(0, request.request_id, request.refusal))
                    if not self._connection.opened:  # A failed handshake cannot be retried.
                        self._hang_up()
                else:
                    self._take(request)
        except ProtocolError as error:
            refusal = refuse(ErrorCode.INVALID_REQUEST, str(error))
            self._send(self._connection.goodbye(refusal))
            self._hang_up()

    def cancel(self, task_id: bytes, token: int) -> None:
        """Tells the worker that a task should stop."""
        self._send(self._connection.push(commands.CancelRequested(task_id, token)))

    def lose(self) -> None:
        """Marks the connection as lost, and drops its waiting requests."""
        self._closed = True
        for waiting in self._waiting:
            self._engine.drop(waiting)
        self._waiting.clear()

    def close(self) -> None:
        """Closes the connection from the broker's side."""
        self.lose()
        self._hang_up()

    def _take(self, request: Request) -> None:
        """Handles requests about the connection itself, and passes all others to the engine."""
        command = request.command
        if isinstance(command, commands.Hello):
            self._greet(request)
        elif isinstance(command, commands.Ping):
            self._answer(request, PingReply(NODE_ID, term=1))
        elif isinstance(command, commands.Withdraw):
            self._withdraw(command.request_id)
            self._answer(request, Done())
        else:
            if isinstance(command, _WORKER_COMMANDS):
                self.workers.add(command.worker_id)
            self._carry_out(request)
            if self._ends_pauses and isinstance(command, Wait) and command.pause_ms:
                end = partial(self._engine.end_pause, command.task_id, command.token)
                self._later(command.pause_ms / 1000, end)

    def _withdraw(self, request_id: int) -> None:
        """Cancels a waiting request, because the client has asked for that."""
        for waiting, request in self._waiting.items():
            if request.request_id == request_id:
                del self._waiting[waiting]
                self._engine.drop(waiting)
                text = "the request was withdrawn"
                self._answer(request, refuse(ErrorCode.DEADLINE_EXCEEDED, text))
                return

    def _carry_out(self, request: Request) -> None:
        waiting: WaitingRequest | None = None

        def answer(value: object) -> None:
            # `waiting` is still None if the engine answers during the call of `take` below.
            if waiting is not None:
                self._waiting.pop(waiting, None)
            if type(request.command) is GetFunction and type(value) is Refusal:
                value = self._find_function(request.command) or value
            self._answer(request, value)

        waiting = self._engine.take(request.command, request.deadline_ms, answer)
        if waiting is not None:
            self._waiting[waiting] = request
            # Also time out in real time, in case the test never advances the clock.
            secs = (waiting.until_ms - self._engine.elapsed_ms) / 1000
            self._later(secs, partial(self._engine.expire, waiting))

    def _greet(self, request: Request) -> None:
        """Answers the `Hello` handshake that opens a connection."""
        if refusal := why_no_session(request.command):
            self._answer(request, refusal)
            self._hang_up()
            return
        settings = self._engine.machine.settings
        reply = HelloReply(
            protocol_version=commands.PROTOCOL_VERSION,
            cluster_id=CLUSTER_ID,
            node_id=NODE_ID,
            leader=NODE_ID,
            term=1,
            members=[],
            server_version="testing",
            idle_timeout_ms=IDLE_TIMEOUT_MS,
            frame_size_max=FRAME_SIZE_MAX,
            payload_size_max=settings.payload_size_max,
            result_size_max=settings.result_size_max,
            max_batch_claim=settings.max_batch_claim,
            requests_in_flight_max=REQUESTS_IN_FLIGHT_MAX,
        )
        self._send(self._connection.accept(request.request_id, reply))

    def _answer(self, request: Request, value: object) -> None:
        if not self._closed:
            frame = self._connection.reply(request.message.code, request.request_id, value)
            self._send(frame)
