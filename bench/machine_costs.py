"""Measures the CPU time that the state machine needs for each step of a task's life cycle.

    python -m bench.machine_costs [--passes 15] [--cycles 10000] [--single] [--disk]
                                 [--profile STEP] [--levels 1 2]

The log entries resemble those of a loaded node. They have about 256 tasks each, and are a few
milliseconds apart. Tasks come in batches of 100, with payloads of 100 bytes and results of 20
bytes. With --single, submits and completions are separate commands, and claims take 10 tasks. Each
entry has only one type of command, so that steps can be timed separately. At most 2,000 tasks are
waiting or running.

Writes go through the node's real overlay. Once per pass, they are flushed to a dictionary, or with
--disk to LevelDB. The result is the thread's CPU time in the best pass, so other processes hardly
affect it. With --levels, passes alternate between feature levels, each with its own state.

- `decode` is the part of the steps' time that is spent in `decode_entry`.
- `answer` is the leader's additional work of adding payloads to the workers' replies.
- `write` is the flush, which a node runs in a separate thread.
"""

import argparse
import contextlib
import cProfile
import gc
import json
import pstats
import random
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Protocol

from cluster.node import GC_THRESHOLDS
from cluster.replication.state.overlay import Overlay, Reader
from cluster.storage.state.state_store import StateStore
from taskq import commands
from taskq.client.identifier import IdSource
from taskq.errors import Refusal
from taskq.levels import LEVEL_MAX
from taskq.machine.machine import Machine
from taskq.machine.records.entry import decode_entry, encode_entry
from taskq.results import BatchReply, Claimed

BATCH = 100
CLAIM_COUNT = 10  # with --single
TASKS_PER_ENTRY = 200
OPEN_COUNT = 2_000
START_WALL_MS = 1_800_000_000_000
STEP_MS = 4  # between two entries
PAYLOAD, RESULT = b"x" * 100, b"r" * 20
WORKER = b"w" * 16
STEPS = ("submit", "claim", "complete")

Step = tuple[str, bytes]


class Layers(Protocol):
    """What takes the overlay's layers."""

    def get(self, key: bytes) -> bytes | None: ...
    def get_many(self, wanted: Sequence[bytes]) -> list[bytes | None]: ...
    def reader(self) -> Reader: ...
    def iterate(
        self, prefix: bytes = b"", start: bytes | None = None
    ) -> Iterator[tuple[bytes, bytes]]: ...
    def iterate_back(
        self, prefix: bytes, before: bytes | None
    ) -> Iterator[tuple[bytes, bytes]]: ...
    def write(
        self, changes: Mapping[bytes, bytes | None], index: int, terms: Any, digest: int
    ) -> None: ...


class Dictionary:
    """A store in memory."""

    def __init__(self) -> None:
        self.values: dict[bytes, bytes] = {}

    def get(self, key: bytes) -> bytes | None:
        return self.values.get(key)

    def reader(self) -> Reader:
        return self

    def close(self) -> None:
        """As its own reader, it has nothing to close."""

    def get_many(self, wanted: Sequence[bytes]) -> list[bytes | None]:
        return [self.get(key) for key in wanted]

    def iterate(
        self, prefix: bytes = b"", start: bytes | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        low = max(prefix, start or b"")
        keys = sorted(key for key in self.values if key >= low and key.startswith(prefix))
        return ((key, self.values[key]) for key in keys)

    def iterate_back(self, prefix: bytes, before: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        pairs = [pair for pair in self.iterate(prefix) if before is None or pair[0] < before]
        return reversed(pairs)

    def write(
        self, changes: Mapping[bytes, bytes | None], index: int, terms: Any, digest: int
    ) -> None:
        for key, value in changes.items():
            if value is None:
                self.values.pop(key, None)
            else:
                self.values[key] = value


class Load:
    """Makes the entries; ids, tokens and claim numbers go on from pass to pass."""

    def __init__(self, *, single: bool) -> None:
        self._single = single
        self._elapsed = 1
        self._token = self._claim = 0
        # A task's cost depends on the time in its id, so the real clock would make counts vary.
        self.ids = IdSource(self._wall_ms, random.Random(0).randbytes)

    def entries(self, cycles: int) -> Iterator[Step]:
        """(step, entry) of `cycles` whole life cycles."""
        for _ in range(cycles // OPEN_COUNT):
            submit_step, *later_steps = STEPS
            parts = []
            for _ in range(OPEN_COUNT // TASKS_PER_ENTRY):
                ids = [self.ids.next() for _ in range(TASKS_PER_ENTRY)]
                parts.append(ids)
                yield submit_step, self.entry(self._submit(ids))
            for name, make in zip(later_steps, (self._take, self._complete), strict=True):
                for part in parts:
                    yield name, self.entry(make(part))

    def _submit(self, ids: list[bytes]) -> list[Any]:
        tasks = [commands.SubmitTask(task_id, "q", "f", PAYLOAD) for task_id in ids]
        return tasks if self._single else [commands.SubmitTasks(part) for part in _cut(tasks)]

    def _take(self, ids: list[bytes]) -> list[Any]:
        made = []
        count = CLAIM_COUNT if self._single else BATCH
        for _ in range(len(ids) // count):
            self._claim += 1
            floor = max(1, self._claim - 2)
            made.append(commands.ClaimTask(WORKER, self._claim, floor, ["q"], count))
        return made

    def _complete(self, ids: list[bytes]) -> list[Any]:
        outcomes = []
        for task_id in ids:
            self._token += 1
            outcomes.append(commands.TaskResult(task_id, self._token, True, RESULT))
        return outcomes if self._single else [commands.TaskResults(part) for part in _cut(outcomes)]

    def entry(self, made: list[Any]) -> bytes:
        """Returns an entry with these commands, a moment after the previous entry."""
        self._elapsed += STEP_MS
        return encode_entry(self._elapsed, self._wall_ms(), made)

    def _wall_ms(self) -> int:
        return START_WALL_MS + self._elapsed


def _cut(many: list[Any]) -> list[list[Any]]:
    return [many[start : start + BATCH] for start in range(0, len(many), BATCH)]


class Node:
    """Machine and overlay over a store."""

    def __init__(self, store: Layers, level: int) -> None:
        self._store = store
        self._overlay = Overlay(store)
        self.machine = Machine(self._overlay, level)
        self._index = 0
        settings = commands.Configure({"max_batch_claim": BATCH})
        raised = commands.RaiseLevel(level)
        self.machine.apply(encode_entry(0, 0, [raised, settings], level))

    def run(self, steps: list[Step], profile: cProfile.Profile, only: str) -> dict[str, int]:
        """Nanoseconds by step."""
        clock = time.thread_time_ns
        spent = dict.fromkeys(("decode", "answer", "write"), 0)
        for name, entry in steps:
            start = clock()
            decode_entry(entry)
            decoded = clock()
            spent["decode"] += decoded - start
            if name == only:
                profile.enable()
            start = clock()
            applied = self.machine.apply(entry)
            self._overlay.take_digest()
            done = clock()
            profile.disable()
            spent[name] = spent.get(name, 0) + done - start
            start = clock()
            replies = [self.machine.reply(result) for result in applied.results]
            spent["answer"] += clock() - start
            _check(replies)
            self._index += 1
        start = clock()
        self._store.write(self._overlay.begin_write(), self._index, (1, 1), 0)
        self._overlay.learn_stored_ids()
        self._overlay.end_write()
        spent["write"] = clock() - start
        return spent


def _check(replies: list[Any]) -> None:
    for reply in replies:
        assert not isinstance(reply, Refusal), reply
        if isinstance(reply, Claimed):
            assert len(reply.tasks) == reply.max_tasks
        elif isinstance(reply, BatchReply):
            assert all(good for good, _ in reply.answers), reply


@contextlib.contextmanager
def opened(*, disk: bool) -> Iterator[Layers]:
    """A store to write to."""
    if not disk:
        yield Dictionary()
        return
    with tempfile.TemporaryDirectory() as directory:
        store = StateStore.open(Path(directory) / "state")
        yield store
        store.close()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--passes", type=int, default=15)
    parser.add_argument("--cycles", type=int, default=10_000)
    parser.add_argument("--disk", action="store_true", help="LevelDB instead of a dictionary")
    parser.add_argument("--single", action="store_true", help="one by one, and claims of 10")
    parser.add_argument("--profile", default="", metavar="STEP", help="where a step's time goes")
    parser.add_argument("--levels", type=int, nargs="+", default=[LEVEL_MAX], metavar="LEVEL")
    given = parser.parse_args()
    gc.set_threshold(*GC_THRESHOLDS)
    profile = cProfile.Profile()
    best: dict[int, dict[str, int]] = {level: {} for level in given.levels}
    with contextlib.ExitStack() as stack:
        nodes = {
            level: (
                Node(stack.enter_context(opened(disk=given.disk)), level),
                Load(single=given.single),
            )
            for level in given.levels
        }
        for _ in range(given.passes):
            for level, (node, load) in nodes.items():
                spent = node.run(list(load.entries(given.cycles)), profile, given.profile)
                known = best[level]
                best[level] = {name: min(ns, known.get(name, ns)) for name, ns in spent.items()}
    for level, steps in best.items():
        costs = {name: round(ns / given.cycles / 1000, 2) for name, ns in steps.items()}
        costs["apply"] = round(sum(costs.get(name, 0.0) for name in STEPS), 2)
        for name, cost in costs.items():
            print(f"{name:>10} {cost:8.2f} us per life cycle at level {level}")
        print(json.dumps({"machine_costs": costs, "level": level}))
    if given.profile:
        pstats.Stats(profile).sort_stats("tottime").print_stats(25)


if __name__ == "__main__":
    main()
