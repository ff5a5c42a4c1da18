"""A fake node for client tests, which speaks the real protocol over a real socket.

Its state is a dictionary, and by default it answers normally. A test can script each request: the
node can refuse it, delay or omit the reply, send garbage, or execute it and then drop the
connection.
"""

import asyncio
import ssl
import threading
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from taskq import commands, results
from taskq.errors import ErrorCode, ProtocolError, Refusal, refuse
from taskq.messages.actions import Acted, ActOnTasks, SkippedTask
from taskq.protocol.codec import Rejected, Request
from taskq.protocol.connection import ServerConnection, announcement

OK_STATE = int(results.TaskState.COMPLETED)


@dataclass
class Drop:
    """Drops the connection, before or after carrying out the request."""

    carried_out: bool


@dataclass
class Delayed:
    """Replies normally, after a delay."""

    seconds: float


@dataclass
class Raw:
    """Sends these bytes instead of a reply."""

    data: bytes


class Silent:
    """Never replies."""


Action = Drop | Delayed | Raw | Silent | Refusal | tuple | None
Script = Callable[[Any], Any]


class ScriptedNode:
    """A fake node. A test changes its behaviour by setting these attributes:

    - `script`: called with each command. It returns an `Action`, a reply, a future after which to
      reply, or None for the normal reply.
    - `member_script`: called with each member of a batch. It returns a refusal or None.
    - `greeting`: the refusal or the bytes with which to answer a `Hello`.
    - `hello`: the fields in which its `HelloReply` differs from the default.
    """

    def __init__(self, node_id: str = "n1", port: int = 0, **hello: Any) -> None:
        self.node_id = node_id
        self.host = "127.0.0.1"
        self.port = port
        self.tls: ssl.SSLContext | None = None
        self.hello = hello
        self.script: Script = lambda command: None
        self.member_script: Script = lambda command: None
        self.greeting: Refusal | bytes | None = None
        self.tasks: dict[bytes, commands.SubmitTask] = {}
        self.results: dict[bytes, bytes] = {}
        self.ended: dict[bytes, results.TaskState] = {}
        self.claims: dict[tuple[bytes, int], list[results.ClaimedTask]] = {}
        self.received: list[Any] = []
        self.peers: set[_Peer] = set()
        self.connection_count = 0
        self.hellos: list[commands.Hello] = []
        self.token = 0

    async def __aenter__(self) -> ScriptedNode:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    async def start(self) -> None:
        loop = asyncio.get_running_loop()
        self.server = await loop.create_server(
            lambda: _Peer(self), self.host, self.port, ssl=self.tls
        )
        self.port = self.server.sockets[0].getsockname()[1]

    async def stop(self) -> None:
        self.server.close()
        for peer in list(self.peers):
            peer.transport.abort()
        await self.server.wait_closed()
        await asyncio.sleep(0)

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    @property
    def url(self) -> str:
        return f"taskq://{self.address}"

    def count(self, kind: type) -> int:
        """Returns how many commands of this class the node has received."""
        return sum(type(command) is kind for command in self.received)

    def drop_all(self) -> None:
        """Drops all connections."""
        for peer in list(self.peers):
            peer.transport.abort()

    def push(self, command: Any) -> None:
        """Pushes a command to all connections."""
        for peer in self.peers:
            peer.transport.write(peer.wire.push(command))

    def announce(self) -> None:
        """Announces the current leader to all connections."""
        for peer in self.peers:
            peer.transport.write(announcement(self.hello_reply()))

    def hello_reply(self) -> results.HelloReply:
        fields: dict[str, Any] = {
            "protocol_version": 1,
            "cluster_id": "test",
            "node_id": self.node_id,
            "leader": self.node_id,
            "term": 1,
            "members": [[self.node_id, self.address]],
            "server_version": "0",
            "idle_timeout_ms": 30_000,
            "frame_size_max": 16 << 20,
            "payload_size_max": 1 << 20,
            "result_size_max": 1 << 20,
            "max_batch_claim": 10,
            "requests_in_flight_max": 1_000,
        }
        return results.HelloReply(**{**fields, **self.hello})

    def carry_out(self, command: Any) -> Any:  # noqa: C901  # a case for each command
        """Applies a command to the node's state, and returns the normal reply."""
        match command:
            case commands.Ping():
                return results.PingReply(self.hello.get("leader", self.node_id), 1)
            case commands.SubmitTask():
                self.tasks.setdefault(command.id, command)
                return results.Submitted(command.id)
            case commands.SubmitTasks():
                members = [commands.SubmitTask(*task) for task in command.tasks]
                return self._batch_reply(members)
            case commands.ClaimTask():
                return self.claim(command)
            case commands.Ack() | commands.TaskResult() | commands.Nack():
                return self._end_run(command)
            case commands.TaskResults():
                members = [commands.TaskResult(*outcome) for outcome in command.outcomes]
                return self._batch_reply(members)
            case ActOnTasks():
                return self._acted(command.task_ids)
            case commands.QueryStatus():
                return self.view(command.task_id)
            case commands.DescribeTask():
                return self._describe(command.task_id)
            case commands.RegisterWorker():
                return results.Registered(30_000, 15_000, 30_000)
            case commands.DeregisterWorker():
                return results.Deregistered(0)
            case commands.Heartbeat():
                return results.HeartbeatReply([], [])
            case commands.CancelTask():
                return results.CancelReply(int(results.TaskState.CANCELLED), False)
            case commands.ListTasks() | commands.ListDead():
                return self._task_page(command.after, command.limit)
            case (
                commands.CreateQueue()
                | commands.PauseQueue()
                | commands.ResumeQueue()
                | commands.DeleteQueue()
            ):
                return results.Done()
            case commands.PurgeQueue():
                return self._purge(command.limit)
        return refuse(ErrorCode.INVALID_REQUEST, f"not scripted: {type(command).__name__}")

    def _acted(self, task_ids: list[bytes]) -> Acted:
        """Skips the tasks that `member_script` refuses."""
        answers = zip(task_ids, self._batch_reply(task_ids).answers, strict=True)
        skipped = [
            SkippedTask(task_id, fields[0].lower(), fields[1])
            for task_id, (is_done, fields) in answers
            if not is_done
        ]
        return Acted(len(task_ids) - len(skipped), skipped, len(task_ids), None, 0)

    def _end_run(self, command: Any) -> results.OutcomeReply:
        is_release = isinstance(command, commands.Nack)
        state = results.TaskState.READY if is_release else results.TaskState.COMPLETED
        self.ended[command.task_id] = state
        if isinstance(command, commands.TaskResult) and command.result is not None:
            self.results[command.task_id] = command.result
        return results.OutcomeReply(int(state))

    def _describe(self, task_id: bytes) -> Any:
        view = self.view(task_id)
        if not isinstance(view, results.TaskView):
            return view
        return results.TaskDetails([view], [results.Cause("")], 1)

    def _task_page(self, after: bytes | None, limit: int) -> results.TaskPage:
        ids = sorted(task_id for task_id in self.tasks if after is None or task_id > after)
        page_ids = ids[:limit]
        next_cursor = page_ids[-1] if len(ids) > len(page_ids) else None
        return results.TaskPage([self.view(task_id) for task_id in page_ids], next_cursor)

    def _purge(self, limit: int) -> results.Purged:
        purged_ids = list(self.tasks)[:limit]
        for task_id in purged_ids:
            del self.tasks[task_id]
        return results.Purged(len(purged_ids), bool(self.tasks))

    def _batch_reply(self, members: list[Any]) -> results.BatchReply:
        return results.BatchReply([self.member(member) for member in members])

    def member(self, command: Any) -> list[Any]:
        """Returns the answer to a member of a batch, which `member_script` may refuse."""
        refusal = self.member_script(command)
        if refusal is not None:
            return [False, refusal]
        return [True, results.Done() if isinstance(command, bytes) else self.carry_out(command)]

    def claim(self, command: commands.ClaimTask) -> results.Claimed:
        """Leases waiting tasks. A repeated claim gets the same tasks again."""
        key = (command.worker_id, command.claim_number)
        if key not in self.claims:
            waiting_ids = [
                task_id
                for task_id in self.tasks
                if task_id not in self.ended and not self.leased(task_id)
            ]
            self.claims[key] = [self.lease(task_id) for task_id in waiting_ids[: command.max_tasks]]
        return results.Claimed(self.claims[key], command.max_tasks)

    def leased(self, task_id: bytes) -> bool:
        return any(task.task_id == task_id for tasks in self.claims.values() for task in tasks)

    def lease(self, task_id: bytes) -> results.ClaimedTask:
        self.token += 1
        task = self.tasks[task_id]
        return results.ClaimedTask(
            task_id,
            self.token,
            task.queue,
            task.name,
            task.payload,
            task.headers,
            task.priority,
            1,
            30_000,
            None,
            1,
        )

    def view(self, task_id: bytes) -> Any:
        """Returns the `TaskView` of a task, or a refusal if it does not exist."""
        task = self.tasks.get(task_id)
        if task is None:
            return refuse(ErrorCode.NOT_FOUND, "no such task")
        return view_of(
            task_id,
            state=int(self.ended.get(task_id, results.TaskState.READY)),
            queue=task.queue,
            result=self.results.get(task_id),
        )


class ThreadedNode:
    """Runs a `ScriptedNode` in a thread of its own, for tests of blocking clients."""

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        self.loop = asyncio.new_event_loop()
        self.node = ScriptedNode()
        self.node.tls = tls
        self.thread = threading.Thread(target=self.loop.run_forever)
        self.thread.start()
        self.run(self.node.start())

    def run(self, coroutine):
        """Runs a coroutine on the node's loop, and returns its result."""
        return asyncio.run_coroutine_threadsafe(coroutine, self.loop).result()

    def stop(self) -> None:
        for thread in threading.enumerate():
            # Wait for connecting clients, or the loop could close while it accepts them.
            if thread.name == "taskq-connect":
                thread.join()
        self.run(self.node.stop())
        self.loop.call_soon_threadsafe(self.loop.stop)
        self.thread.join()
        self.loop.close()


def view_of(task_id: bytes, **changed: Any) -> results.TaskView:
    """Returns a `TaskView` with default values, except for the fields in `changed`."""
    fields: dict[str, Any] = {
        "task_id": task_id,
        "state": int(results.TaskState.READY),
        "queue": "q",
        "name": "",
        "priority": 150,
        "headers": {},
        "size": 0,
        "submitted_wall_ms": 1_700_000_000_000,
        "due_wall_ms": 0,
        "started_wall_ms": 0,
        "ended_wall_ms": 0,
        "attempt": 0,
        "retries": 0,
        "max_retries": 3,
        "lease_expiries": 0,
        "worker": "",
        "token": 0,
        "cancel_requested": False,
        "reason": "",
        "has_result": False,
        "result": None,
        "attempts": [],
    }
    return results.TaskView(**{**fields, **changed})


class _Peer(asyncio.Protocol):
    """The node's end of one connection."""

    def __init__(self, node: ScriptedNode) -> None:
        self.node = node
        self.wire = ServerConnection()

    def connection_made(self, transport: Any) -> None:
        self.transport = transport
        self.node.peers.add(self)
        self.node.connection_count += 1

    def connection_lost(self, exc: Exception | None) -> None:
        self.node.peers.discard(self)

    def data_received(self, data: bytes) -> None:
        try:
            requests = self.wire.receive(data)
        except ProtocolError as error:
            self.transport.write(self.wire.goodbye(refuse(ErrorCode.INVALID_REQUEST, str(error))))
            self.transport.close()
            return
        for request in requests:
            if self.transport.is_closing():
                return
            self.handle(request)

    def handle(self, request: Request | Rejected) -> None:
        node = self.node
        if isinstance(request, Rejected):
            self.transport.write(self.wire.reply(0, request.request_id, request.refusal))
            return
        command = request.command
        if isinstance(command, commands.Hello):
            self.greet(request)
            return
        node.received.append(command)
        action = node.script(command)
        match action:
            case Drop():
                if action.carried_out:
                    node.carry_out(command)
                self.transport.abort()
            case Raw():
                self.transport.write(action.data)
            case Silent():
                pass
            case Delayed():
                asyncio.get_running_loop().call_later(action.seconds, self.answer, request, None)
            case asyncio.Future():
                action.add_done_callback(lambda _: self.answer(request, None))
            case _:
                self.answer(request, action)

    def greet(self, request: Request) -> None:
        """Answers a `Hello` with the node's `greeting`, or else accepts it."""
        node = self.node
        node.hellos.append(request.command)
        if isinstance(node.greeting, bytes):
            self.transport.write(node.greeting)
        elif node.greeting is not None:
            self.transport.write(self.wire.reply(1, request.request_id, node.greeting))
            self.transport.close()
        else:
            self.transport.write(self.wire.accept(request.request_id, node.hello_reply()))

    def answer(self, request: Request, value: Any) -> None:
        """Replies with `value`. If that is None, carries out the request and replies normally."""
        if value is None:
            value = self.node.carry_out(request.command)
        if not self.transport.is_closing():
            code = request.message.code
            self.transport.write(self.wire.reply(code, request.request_id, value))
