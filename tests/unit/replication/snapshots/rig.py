"""Simulates nodes that exchange snapshots, in virtual time and without threads or sleeping.

Each node's state is a dictionary, and the test controls the connections:

- `world.run()` delivers all due messages, and finishes disk operations.
- `world.advance(secs)` advances time, one round of the driver at a time.
- `world.cut(a, b)` drops the connections between two nodes, and reconnects them.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, Future
from functools import partial
from typing import Any

from cluster.replication.snapshots.exchange import SnapshotExchange
from cluster.replication.snapshots.messages import Message, Why, decode, encode
from cluster.replication.snapshots.receiver import SnapshotReceiver
from cluster.replication.snapshots.sender import SnapshotSender
from taskq.primitives.pairs import pack_pair, unpack_pairs

ROUND_SECS = 0.25


class Loop(asyncio.SelectorEventLoop):
    """An event loop whose time stands still until the test sets `now`."""

    now = 100.0

    def time(self) -> float:
        return self.now

    def settle(self) -> None:
        for _ in range(4):
            self.call_soon(self.stop)
            self.run_forever()


class Desk(Executor):
    """An executor that runs one job for each call of `step`, and none while `held` is true."""

    def __init__(self) -> None:
        self.waiting: deque[tuple[Callable[[], Any], Future[Any]]] = deque()
        self.held = False

    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        future: Future[Any] = Future()
        self.waiting.append((partial(fn, *args, **kwargs), future))
        return future

    def step(self) -> bool:
        """Runs the oldest job. Returns whether there was one to run."""
        if self.held or not self.waiting:
            return False
        work, future = self.waiting.popleft()
        try:
            future.set_result(work())
        except Exception as error:  # noqa: BLE001  # an executor hands on every error
            future.set_exception(error)
        return True


class Export:
    """A copy of a node's state, which the sender reads in chunks."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.index = node.index
        self.terms = (1, 1)
        self.digest = 7
        self._pairs = deque(sorted(node.pairs.items()))
        node.exports_open += 1
        self.closed = False

    def read(self, size: int) -> bytes:
        assert not self.closed, "read after it was closed"
        self.node.fail_if_told("read")
        self.node.thread_secs += self.node.read_secs
        data = b""
        while self._pairs and len(data) < size:
            data += pack_pair(*self._pairs.popleft())
        return data

    def close(self) -> None:
        if not self.closed:
            self.node.exports_open -= 1
        self.closed = True


class Building:
    """A new state that the receiver builds beside the node's current state."""

    def __init__(self, node: Node, index: int) -> None:
        node.fail_if_told("begin")
        assert node.building is None, "two states are built at once"
        node.building = self
        self.node = node
        self.index = index
        self.pairs: dict[bytes, bytes] = {}

    def add(self, chunk: bytes) -> None:
        assert self.node.building is self, "added to a state that is gone"
        self.node.fail_if_told("add")
        last = max(self.pairs, default=None)
        self.pairs.update(unpack_pairs(chunk, last))

    def finish(self) -> None:
        assert self.node.building is self, "finished a state that is gone"
        self.node.fail_if_told("finish")
        self.node.ready = self

    def discard(self) -> None:
        self.node.fail_if_told("discard")
        if self.node.building is self:
            self.node.building = None
            self.node.ready = None


class Node:
    """A member that sends and receives snapshots.

    - `pairs`, `index`: its stored state, and the log index of that state.
    - `applied`: the index that it has applied, which may be higher.
    - `events`: the callbacks that it has received, in order.
    - `told`: for the name of a disk operation, the error that its next call raises.
    - `on_ended`: called with the peer's name when a transfer has ended permanently.
    - `installs`: whether it installs a received state as soon as that is ready.
    - `lives`: the number of signs of life that the receiver has reported.
    """

    def __init__(self, world: World, name: str) -> None:
        self.world = world
        self.name = name
        self.index = 0
        self.applied = 0
        self.term = 5
        self.pairs: dict[bytes, bytes] = {}
        self.building: Building | None = None
        self.ready: Building | None = None
        self.exports_open = 0
        self.events: list[tuple[Any, ...]] = []
        self.on_ended: Callable[[str], None] = lambda peer: None
        self.lives = 0
        self.installs = True
        self.told: dict[str, Exception] = {}
        self.desk = Desk()
        self.read_secs = 0.0  # the time that each read takes
        self.thread_secs = 0.0  # the time that all reads have taken
        self.sender = SnapshotSender(
            self.send,
            lambda: Export(self),
            self.desk,
            on_installed=lambda peer, index: self.events.append(("installed", peer, index)),
            on_ended=self.ended,
            on_failure=lambda error: self.events.append(("failure", error)),
            thread_secs=lambda: self.thread_secs,
        )
        self.receiver = SnapshotReceiver(
            self.send,
            lambda index, terms, digest: Building(self, index),
            self.desk,
            lambda: self.applied,
            on_ready=self.on_ready,
            on_life=self.on_life,
            on_failure=lambda error: self.events.append(("failure", error)),
        )
        self.exchange = SnapshotExchange(self.sender, self.receiver)

    def fail_if_told(self, name: str) -> None:
        """Raises the error that the test has set for this disk operation, once."""
        error = self.told.pop(name, None)
        if error is not None:
            raise error

    def fill(self, index: int, count: int, size: int = 1000) -> None:
        """Gives the node a state at `index`, with `count` pairs derived from the index."""
        self.index = index
        self.applied = index
        self.pairs = {}
        for number in range(count):
            value = b"%d/%d " % (index, number)
            self.pairs[b"%06d" % number] = value.ljust(size, b".")

    def send(self, peer: str, data: bytes) -> bool:
        return self.world.send(self.name, peer, data)

    def ended(self, peer: str, why: Why, applied: int) -> None:
        self.events.append(("ended", peer, why, applied))
        self.on_ended(peer)

    def on_life(self) -> None:
        self.lives += 1

    def on_ready(self, index: int) -> None:
        self.events.append(("ready", index))
        if self.installs:
            self.install()

    def install(self) -> None:
        """Installs the received state as a replica does, by reopening the data folder."""
        self.reopen()
        self.receiver.installed()

    def reopen(self) -> None:
        """Replaces the state with a completely received one, and discards an incomplete one."""
        if self.ready is not None:
            assert self.ready.index >= self.index, "the state went back"
            self.pairs = self.ready.pairs
            self.index = self.ready.index
            self.applied = max(self.applied, self.index)
        self.building = None
        self.ready = None


class World:
    """Nodes and the connections between them.

    - `log`: the sender, the receiver and the content of every message.
    - `on_send`: called after each message, with the number of messages so far.
    - `down`: the pairs of nodes that have no connection.
    - `crash`: a flag for the test's own use.
    """

    def __init__(self, *names: str) -> None:
        self.loop = Loop()
        self.links: dict[tuple[str, str], deque[bytes]] = {}
        self.log: list[tuple[str, str, Message]] = []
        self.down: set[frozenset[str]] = set()
        self.crash = False
        self.on_send: Callable[[int], None] = lambda count: None
        self.nodes = self.loop.run_until_complete(self._make(names))

    async def _make(self, names: tuple[str, ...]) -> dict[str, Node]:
        return {name: Node(self, name) for name in names}

    def close(self) -> None:
        self.loop.run_until_complete(asyncio.sleep(0))
        self.loop.close()

    def send(self, source: str, target: str, data: bytes) -> bool:
        if frozenset((source, target)) in self.down:
            return False
        self.links.setdefault((source, target), deque()).append(data)
        self.log.append((source, target, decode(data)))
        self.loop.call_soon(self.on_send, len(self.log))
        return True

    def put(self, source: str, target: str, message: Message) -> None:
        """Queues a message that the test has made up."""
        self.links.setdefault((source, target), deque()).append(encode(message))

    def _round(self) -> Iterator[None]:
        """Delivers one message on each connection, and runs one job on each disk.

        It yields after each of these steps.
        """
        for source, target in list(self.links):
            link = self.links[source, target]
            if link:
                node = self.nodes[target]
                node.exchange.receive(source, link.popleft(), node.term)
                self.loop.settle()
                yield
        for node in list(self.nodes.values()):
            if node.desk.step():
                self.loop.settle()
                yield

    def run(self, until: Callable[[], bool] = lambda: False) -> None:
        """Runs until nothing more happens, or until `until()` is true after a step."""
        self.loop.settle()
        for _ in range(10_000):
            step_count = 0
            if until():
                return
            for _ in self._round():
                step_count += 1
                if until():
                    return
            if not step_count:
                return
        raise AssertionError("does not come to rest")

    def advance(self, secs: float) -> None:
        """Advances time, and wakes the senders once per round."""
        end = self.loop.now + secs
        while self.loop.now < end:
            self.run()
            self.loop.now += ROUND_SECS
            for node in self.nodes.values():
                node.sender.wake(self.loop.now)
        self.run()

    def cut(self, first: str, second: str) -> None:
        """Replaces the connections between two nodes. Both notice, and messages are lost."""
        self._drop_messages(first, second)
        self.nodes[first].exchange.peer_lost(second)
        self.nodes[second].exchange.peer_lost(first)

    def _drop_messages(self, first: str, second: str) -> None:
        """Discards the messages in transit between two nodes, in both directions."""
        for link in ((first, second), (second, first)):
            if link in self.links:
                self.links[link].clear()

    def said(self, kind: type) -> list[Any]:
        """Returns every message of this class that was sent, in order."""
        return [message for _, _, message in self.log if isinstance(message, kind)]

    def restart(self, name: str) -> None:
        """Kills a node and starts it again. It keeps only what was completely written."""
        old = self.nodes[name]
        for other in self.nodes:
            if other != name:
                self._drop_messages(name, other)
        new = self.loop.run_until_complete(self._make((name,)))[name]
        new.pairs = old.pairs
        new.index = old.index
        new.applied = old.applied
        new.ready = old.ready
        new.term = old.term
        new.reopen()
        self.nodes[name] = new
        for other, node in self.nodes.items():
            if other != name:
                node.exchange.peer_lost(name)


def ends(node: Node) -> list[Why]:
    """Returns the reason for each transfer of this node that has ended permanently."""
    return [event[2] for event in node.events if event[0] == "ended"]
