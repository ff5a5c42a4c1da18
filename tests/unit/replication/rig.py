"""Runs one node's real replication code in virtual time, without threads or sleeping.

The test decides when disk writes finish:

    rig.propose(...)   rig.log.finish()   rig.state.finish()   rig.tick(0.25)   rig.crash()
"""

import asyncio
import random
from collections.abc import Callable
from concurrent.futures import Executor, Future
from itertools import repeat
from typing import Any
from unittest.mock import patch

from cluster.replication.driver import Driver
from cluster.replication.feature_level import unfit
from cluster.replication.links.build import OWN_BUILD
from cluster.replication.log.checkpoint import Checkpoints
from cluster.replication.log.journal import LogJournal
from cluster.replication.members.roster import Roster
from cluster.replication.members.voters import founders
from cluster.replication.raft.clock import ClusterClock
from cluster.replication.raft.consensus import Consensus
from cluster.replication.raft.fitness import Fitness
from cluster.replication.raft.raft import REGULAR, Raft
from cluster.replication.state.applier import Applier
from cluster.storage.errors import StorageFailed
from taskq.commands import SubmitTask
from taskq.errors import Refusal
from taskq.machine.machine import Machine
from taskq.machine.records.entry import decode_entry
from taskq.machine.records.view import MemoryView
from tests.unit.replication.disk import Disk, MemoryLog, MemoryState

WALL_START_SECS = 1_000_000.0


def spelled(command: Any) -> str:
    """Returns a text that identifies a command. It leaves out a task's payload."""
    return repr(command._replace(payload=b"") if type(command) is SubmitTask else command)


def commands_in(entry: bytes) -> list[Any]:
    """Returns the commands in a log entry. Raft's own entries have none."""
    if entry[:1] != REGULAR:
        return []
    return list(decode_entry(entry[1:])[2])


class Loop(asyncio.SelectorEventLoop):
    """An event loop whose time stands still until the test sets `now`."""

    now = 100.0

    def time(self) -> float:
        return self.now

    def settle(self) -> None:
        """Runs the callbacks that are due, and those that they schedule."""
        for _ in range(20):
            self.call_soon(self.stop)
            self.run_forever()


class Held(Executor):
    """An executor for disk writes, which holds each until the test calls `finish` or `fail`."""

    def __init__(self, loop: Loop) -> None:
        self._loop = loop
        self.waiting: list[tuple[Callable[[], Any], Future[Any]]] = []
        self.handle: MemoryLog | MemoryState | None = None

    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        future: Future[Any] = Future()
        self.waiting.append((lambda: fn(*args, **kwargs), future))
        return future

    def finish(self) -> bool:
        """Carries out the oldest write. Returns whether there was one."""
        if not self.waiting:
            return False
        task, future = self.waiting.pop(0)
        try:
            future.set_result(task())
        except Exception as error:  # noqa: BLE001  # an executor hands on every error
            future.set_exception(error)
        self._loop.settle()
        return True

    def fail(self, *, written: bool) -> bool:
        """Makes the oldest write fail. Returns whether there was one.

        `written` says whether its bytes reach the disk before the error.
        """
        if not self.waiting:
            return False
        handle = self.handle
        assert handle is not None
        write = handle.write

        def failing(*arguments: Any) -> None:
            if written:
                write(*arguments)
            handle.fail()
            raise StorageFailed("the disk said no")

        with patch.object(handle, "write", failing):
            return self.finish()

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        assert not self.waiting, "ended while a write was under way"


class Rig:
    """A disk, and the node that currently runs on it.

    The test gives each proposed command a *tag*. These attributes outlast restarts of the node:

    - `answers`: the answer for each tag.
    - `order`: the tags, in the order of their answers.
    - `tags`: the tag for each command, by the text that `spelled` returns for it.
    """

    def __init__(
        self,
        disk: Disk | None = None,
        *,
        sync_interval_secs: float = 0.0,
        checkpoint_size: int = 1 << 40,
        loop: Loop | None = None,
        node_id: str = "n1",
        others: tuple[str, ...] = (),
        transmit: Callable[[str, bytes], bool] = lambda peer_id, message: False,
    ) -> None:
        self.loop = loop or Loop()
        self.disk = disk or Disk()
        self.node_id = node_id
        self.others = others
        self._transmit = transmit
        self._seed = int(node_id[1:])
        self.answers: dict[Any, Any] = {}
        self.order: list[Any] = []
        self.tags: dict[str, Any] = {}
        self.failures: list[BaseException] = []
        self.leaderships: list[bool] = []
        self.leaders: list[str] = []
        self.lagging: list[str] = []  # the members that need a snapshot
        # The build that each other member has reported on its current connection.
        self.builds = dict.fromkeys(others, OWN_BUILD)
        self.fitness = Fitness.HEALTHY  # that of this node's disk
        self.reported: dict[str, Fitness] = {}  # what other members have said of their fitness
        self.wall_secs = WALL_START_SECS
        # The readings of the clock that limits how long a round applies entries.
        self.work_times = repeat(0.0)
        self._sync_interval_secs = sync_interval_secs
        self._checkpoint_size = checkpoint_size
        self.open()

    # --- life -------------------------------------------------------------------------------------

    def open(self) -> None:
        """Creates the node from the contents of the disk, as a new process would."""
        self.log = Held(self.loop)
        self.state = Held(self.loop)
        self.loop.run_until_complete(self._open())

    async def _open(self) -> None:
        self.log.handle = MemoryLog(self.disk)
        self.state.handle = MemoryState(self.disk)
        store: Any = self.log.handle
        state: Any = self.state.handle
        self.applier = Applier(state)
        self.journal = LogJournal(store)
        voters = self.applier.voters() or founders([self.node_id, *self.others])
        self.raft = Raft(
            self.node_id,
            self.journal,
            state.index,
            state.terms,
            self.applier.apply,
            self.applier.applied,
            roster=Roster(self.node_id, voters),
            on_voters=self.applier.set_voters,
            in_group=bool(self.others),
            level=lambda: self.applier.machine.level,
            clock=lambda: next(self.work_times),
        )
        self.raft.roster.disks[self.node_id] = self.disk.id
        machine = self.applier.machine
        clock = ClusterClock(self.loop.time, lambda: self.wall_secs)
        self.consensus = Consensus(
            self.raft,
            clock,
            self.applier.digests,
            stamps=lambda: (machine.elapsed_ms, machine.wall_ms),
            transmit=self._transmit,
            now=self.loop.time,
            rng=random.Random(self._seed),
            on_lagging=self.lagging.append,
            unfit=lambda peer_id: unfit(peer_id, machine.level, self.builds),
            own_disk=lambda: self.fitness,
            reported=lambda peer_id: self.reported.get(peer_id, Fitness.HEALTHY),
        )
        self.driver = Driver(
            self.consensus,
            store,
            self.applier,
            clock,
            sync_interval_secs=self._sync_interval_secs,
            checkpoints=Checkpoints(1e9, self._checkpoint_size, self.loop.time()),
            on_failure=self.failures.append,
            on_leadership=self.leaderships.append,
            on_leader=self.leaders.append,
            log_thread=self.log,
            state_thread=self.state,
        )

    def start(self) -> None:
        """Starts the node, which stands for election. No write is finished yet."""
        self.driver.start()
        self.loop.settle()

    def lead(self) -> None:
        """Starts the node, and finishes writes to its log until it is the leader."""
        self.start()
        while not self.raft.is_leader:
            has_written = self.log.finish()
            assert has_written, "the node is not the leader, and has no pending write"
            self.loop.settle()

    def crash(self) -> None:
        """Kills the node, which loses its unfinished writes, and opens the disk again."""
        self.driver._timer.stop()
        self.driver.stopped = True
        self.loop.settle()
        self.open()

    def stop(self) -> None:
        """Stops the node cleanly, and finishes all its writes."""
        task = self.loop.create_task(self.driver.stop())
        for _ in range(1000):
            self.tick(0.001)
            self.log.finish()
            self.state.finish()
            if task.done():
                task.result()
                return
        raise AssertionError("the stop never ends")

    def close(self) -> None:
        self.loop.close()

    # --- time, proposals --------------------------------------------------------------------------

    def tick(self, secs: float) -> None:
        """Advances the loop's clock and the wall clock."""
        self.loop.now += secs
        self.wall_secs += secs
        self.loop.settle()

    def propose(self, command: Any, tag: Any, *, settle: bool = True) -> None:
        self.tags[spelled(command)] = tag
        self.driver.propose(command, self, tag)
        if settle:
            self.loop.settle()

    def submit(self, tag: int, *, size: int = 0, settle: bool = True) -> None:
        """Proposes a task whose id is the tag."""
        command = SubmitTask(tag.to_bytes(16, "big"), "q", "", bytes(size))
        self.propose(command, tag, settle=settle)

    def deliver(self, tag: Any, value: Any) -> None:
        """Records the answer to a proposal. The driver calls this."""
        assert tag not in self.answers, f"{tag} was answered twice"
        self.answers[tag] = value
        self.order.append(tag)

    def settled(self, limit: int = 100) -> None:
        """Finishes disk writes until none is pending."""
        for _ in range(limit):
            self.loop.settle()
            if not (self.log.finish() or self.state.finish()):
                return
        raise AssertionError("the disk is never done")

    # --- the account ------------------------------------------------------------------------------

    def accepted(self) -> set[Any]:
        """Returns the tags that were answered, and not refused."""
        return {tag for tag, value in self.answers.items() if not isinstance(value, Refusal)}

    def stored(self) -> list[Any]:
        """Returns the tags of the commands that were ever in the log on disk, in order."""
        tags = []
        for index in sorted(self.disk.history):
            _, entry = self.disk.history[index]
            tags += [self.tags.get(spelled(command)) for command in commands_in(entry)]
        return tags

    def replayed(self, last: int) -> MemoryView:
        """Returns the state at the index `last`, by applying the log from its first entry."""
        view = MemoryView()
        machine = Machine(view)
        for index in range(2, last + 1):
            _, entry = self.disk.history[index]
            if entry[:1] == REGULAR:
                machine.apply(entry[1:])
        return view

    def check(self) -> None:
        """Asserts the invariants that must hold at any moment, whatever the disk has done."""
        disk = self.disk
        assert disk.state_index <= disk.head.last, "the state is ahead of the log"
        assert disk.state.values == self.replayed(disk.state_index).values, "P6"
        if disk.state_index > 1:
            terms = tuple(disk.history[disk.state_index - back][0] for back in (1, 0))
            assert disk.state_terms == terms, "A12: the terms of its last two entries"
        if not self._sync_interval_secs:
            assert self.raft.applied_index <= max(disk.head.last, 1), "applied unflushed"
            assert self.raft.commit_index <= max(disk.head.last, 1), "committed unflushed"
            missing = self.accepted() - set(self.stored())
            assert not missing, f"answered, but not on disk: {missing}"
        self.applier.machine.check()
