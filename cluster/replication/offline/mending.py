"""Turns the draft of a repair into a state that runs, when acknowledged data is lost.

The steps are these. `taskq/machine/mending/` has their rules.

1. Lost payloads are replaced. If other records are lost as well, the state is recounted.
2. The log's remaining entries are applied. Tasks must not end before that, because a claim in such
   an entry would then take other tasks than those that its worker got.
3. The affected tasks become dead letters.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from itertools import batched
from typing import Any

from cluster.replication.members.voters import MEMBERS, Voters
from cluster.replication.members.voters import decode_entry as decode_members
from cluster.replication.offline.state_check import first_mistake
from cluster.replication.raft.raft import REGULAR
from cluster.replication.state.applier import Applier
from cluster.storage.log.log_records import Entry
from cluster.storage.offline.repair import FolderRepair
from cluster.storage.offline.salvage import CHUNK_SIZE
from cluster.storage.state.state_store import StateStore
from taskq import commands
from taskq.errors import ErrorCode, Refusal
from taskq.limits import SKIPPED_TOKEN_COUNT
from taskq.machine.live.state import State, raise_level
from taskq.machine.machine import Applied
from taskq.machine.mending import recount, workflows
from taskq.machine.mending.ending import complete_anyway, end_doubtful, end_without_payload
from taskq.machine.mending.payloads import Substitutes, replace_lost_payloads
from taskq.machine.mending.records import Losses
from taskq.machine.mending.trial import run_everything
from taskq.machine.records.entry import decode_entry

# The number of tasks that are changed together, as if by one log entry.
_TASKS_AT_ONCE = 200


class Inconsistent(Exception):
    """The state is still inconsistent after mending."""


def mend(folder: FolderRepair, draft: StateStore, skips: Mapping[int, int]) -> Losses:
    """Mends the draft, brings it to the end of the readable log, checks it, and closes it.

    Updates the folder's examination. Raises `Inconsistent`, or whatever the state machine raises
    for records that it cannot use.
    """
    examination = folder.examination
    losses = Losses()
    records = _BufferedState(draft)
    substitutes = Substitutes(_applied_entries(folder, draft.index))
    replace_lost_payloads(records, substitutes)
    records.flush()
    if examination.loses_records or first_mistake(draft.iterate()):
        examination.loses_records = True
        losses.notes.append("records of the state, of which only those below can be named")
        _recount(records, draft, _moment_at(folder, draft.index), losses)

    replay = _Replay(draft, skips, is_exact=not examination.loses_records)
    for entry in folder.entries_after(draft.index):
        replay.apply(entry)
    applier = replay.applier
    _for_each(applier, substitutes.stood_in, partial(end_without_payload, losses=losses))
    _for_each(applier, list(losses.doubtful), partial(end_doubtful, losses=losses))
    with _changing(applier) as state:
        state.token += SKIPPED_TOKEN_COUNT  # lost entries and records may have used later tokens
    _write(applier)

    _require_consistent(draft)
    draft.close()
    if not replay.is_exact:
        with folder.copy_of_draft() as copy:
            _try_out(copy)
    if replay.first_inexact:
        losses.notes.append(
            f"the exact effect of the entries from {replay.first_inexact} on. Their submits and"
            " completions are kept, but other runs and steps may be repeated"
        )
    examination.adopt(examination.state.plan, draft.index)
    examination.lost = replay.holes + examination.lost
    return losses


def apply_entries(draft: StateStore, entries: Iterable[Entry], skips: Mapping[int, int]) -> None:
    """Applies the log entries that follow an undamaged draft, and writes the result to it."""
    replay = _Replay(draft, skips, is_exact=True)
    for entry in entries:
        replay.apply(entry)
    _write(replay.applier)


class _BufferedState:
    """Implements the `StoredState` of the machine's mending on a store, and writes in batches."""

    def __init__(self, store: StateStore) -> None:
        self._store = store
        self._changes: dict[bytes, bytes | None] = {}
        self._families: set[bytes] = set()  # the first bytes of the changed keys
        self._size = 0

    def get(self, key: bytes) -> bytes | None:
        return self._changes[key] if key in self._changes else self._store.get(key)

    def iterate(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        if prefix[:1] in self._families:
            self.flush()
        return self._store.iterate(prefix)

    def put(self, key: bytes, value: bytes | None) -> None:
        self._changes[key] = value
        self._families.add(key[:1])
        self._size += len(key) + len(value or b"")
        if self._size >= CHUNK_SIZE:
            self.flush()

    def flush(self) -> None:
        store = self._store
        store.write(self._changes, store.index, store.terms, store.digest)
        self._changes = {}
        self._families = set()
        self._size = 0


def _applied_entries(folder: FolderRepair, last: int) -> Iterator[bytes]:
    """Yields the content of the readable entries with commands, up to the index `last`."""
    for index, _, command in folder.entries_after(0):
        if index <= last and command[:1] == REGULAR:
            yield command[1:]


def _moment_at(folder: FolderRepair, index: int) -> recount.Moment:
    """Returns the level and the times of the newest readable entry up to `index`."""
    newest = b"".join(deque(_applied_entries(folder, index), maxlen=1))
    if not newest:
        return recount.Moment()
    elapsed, wall, _ = decode_entry(newest)
    return recount.Moment(level=newest[0], elapsed=elapsed, wall=wall)


def _recount(
    records: _BufferedState, draft: StateStore, moment: recount.Moment, losses: Losses
) -> None:
    waiting_parents = workflows.take_waiting_parents(records)
    ids = recount.strip(records, moment, losses)
    records.flush()
    applier = Applier(draft)
    _for_each(applier, ids, recount.enter)
    _write(applier)
    applier = Applier(draft)  # the first one's caches lack the tasks that had ended
    _for_each(applier, workflows.parent_ids(records), workflows.settle_children)
    _for_each(applier, waiting_parents, workflows.resume)
    _write(applier)


class _Replay:
    """Applies the readable entries of a log to a state, even if entries between them are lost.

    - `is_exact`: whether the state is what the entries so far have made it, apart from stand-ins.
    - `first_inexact`: the first entry that was applied to a state that is not exact, or 0.
    - `holes`: the lost entries, as (first, last).
    """

    def __init__(self, store: StateStore, skips: Mapping[int, int], *, is_exact: bool) -> None:
        self._store = store
        self._skips = skips
        self.applier = Applier(store, skips=skips)
        self.is_exact = is_exact
        self.first_inexact = 0
        self.holes: list[tuple[int, int]] = []

    def apply(self, entry: Entry) -> None:
        index, term, command = entry
        expected = max(self.applier.index, 1) + 1  # entry 1 is a no-op that is never applied
        if index < expected:
            return
        if index > expected:
            self.holes.append((expected, index - 1))
            self.is_exact = False
            _write(self.applier)
            self._store.write({}, index - 1, (term, term), self._store.digest)
            self.applier = Applier(self._store, skips=self._skips)
        if command[:1] == MEMBERS:
            self.applier.set_voters(Voters(index, decode_members(command)))
        elif command[:1] == REGULAR and self.is_exact:
            self.applier.apply(command[1:])
        elif command[:1] == REGULAR:
            self.first_inexact = self.first_inexact or index
            self._apply_inexactly(command[1:])
        self.applier.applied(index, term, None)
        if self.applier.is_full:
            _write(self.applier)

    def _apply_inexactly(self, entry: bytes) -> None:
        elapsed, _, decoded = decode_entry(entry)
        if elapsed < self.applier.machine.elapsed_ms:
            return  # the state includes the entry, but has lost the record that says so
        if entry[0] > self.applier.machine.level:
            with _changing(self.applier) as state:
                raise_level(state, commands.RaiseLevel(entry[0]))
        refused = list(_refused_completions(decoded, self.applier.apply(entry)))
        if refused:
            with _changing(self.applier) as state:
                for task_id, result in refused:
                    complete_anyway(state, task_id, result)


def _refused_completions(
    decoded: list[Any], applied: Applied
) -> Iterator[tuple[bytes, bytes | None]]:
    """Yields the task id and the result of each completion whose lease was unknown."""
    # An entry that an operator has skipped has no results.
    for command, reply in zip(decoded, applied.results, strict=False):
        if isinstance(command, commands.TaskResults):
            outcomes = [commands.TaskResult(*fields) for fields in command.outcomes]
            answers = [answer for _, answer in reply.answers]
        elif isinstance(command, commands.TaskResult):
            outcomes = [command]
            answers = [reply]
        elif isinstance(command, commands.Ack):
            outcomes = [commands.TaskResult(command.task_id, command.token, ok=True)]
            answers = [reply]
        else:
            continue
        for outcome, answer in zip(outcomes, answers, strict=True):
            if outcome.ok and isinstance(answer, Refusal) and answer.code == ErrorCode.STALE_TOKEN:
                yield outcome.task_id, outcome.result


@contextmanager
def _changing(applier: Applier) -> Iterator[State]:
    """Lets the caller change the state as a log entry would, without any time passing."""
    state = applier.machine.state
    state.begin(state.elapsed, state.wall)
    yield state
    state.save()


def _for_each(applier: Applier, ids: Iterable[bytes], act: Callable[[State, bytes], None]) -> None:
    for batch in batched(ids, _TASKS_AT_ONCE, strict=False):
        with _changing(applier) as state:
            for task_id in batch:
                act(state, task_id)
        if applier.is_full:
            _write(applier)


def _write(applier: Applier) -> None:
    write = applier.begin_write()
    write()
    applier.end_write()


def _try_out(copy: StateStore) -> None:
    applier = Applier(copy)
    for _ in run_everything(applier.machine):
        if applier.is_full:
            _write(applier)
    _write(applier)
    _require_consistent(copy)


def _require_consistent(store: StateStore) -> None:
    mistake = first_mistake(store.iterate())
    if mistake:
        raise Inconsistent(mistake)
