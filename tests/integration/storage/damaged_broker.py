"""Builds a single broker's folder that uses every feature, damages it, and judges its repair."""

import os
import random
from contextlib import closing
from itertools import batched
from pathlib import Path
from unittest import mock

from cluster.replication.offline.repairing import repair
from cluster.replication.offline.state_check import first_mistake
from cluster.replication.raft.raft import NO_OP, REGULAR
from cluster.replication.state.applier import Applier
from cluster.storage.directory import DataDirectory
from cluster.storage.leveldb.table import data_blocks
from cluster.storage.log.log_records import LogBatch
from cluster.storage.state.state_store import StateStore
from taskq import commands
from taskq.machine.mending.payloads import LOST_PAYLOAD
from taskq.machine.mending.trial import run_everything
from taskq.machine.records.entry import encode_entry
from taskq.machine.store.pages import rows
from taskq.machine.store.task import COMPLETED, DEAD
from taskq.results import Claimed
from tests.formats.random_commands.tasks import submit
from tests.formats.random_log import PLAIN_SUBMITS, Source, make_log
from tests.integration.storage import damage

NODE_ID = "node1"
ENTRY_COUNT = 500
ENTRIES_PER_BATCH = 10
# The batches after which the databases are opened again, which starts new tables and volumes.
REOPENED_AFTER = (15, 25, 35)
# The last batches are only in the log. The log lacks the first batches.
UNAPPLIED_BATCH_COUNT = 4
FIRST_LOGGED_BATCH = 30


def with_early_pages():
    """Lets a short backlog use pages."""
    return mock.patch.object(rows, "CLUSTER_READY_MIN", 10)


class Broker:
    """A stopped broker's folder, and its tasks after all acknowledged entries.

    Use it inside `with_early_pages`.
    """

    def __init__(self, path, seed, unapplied_count=UNAPPLIED_BATCH_COUNT):
        self.path = path
        scene = make_log(seed, ENTRY_COUNT, [PLAIN_SUBMITS, Source(_submit_large, 2, (6,))])
        entries = [NO_OP, *(REGULAR + entry for entry, _ in scene.entries)]
        numbered = [(index, 1, entry) for index, entry in enumerate(entries, start=1)]
        _store(path, numbered, unapplied_count)
        self.has_unapplied = unapplied_count > 0
        tasks = scene.machine.state.tasks
        self.tasks = {task.id: task for task in map(tasks.load, scene.task_ids) if task}
        self.payloads = {
            task.id: tasks.payload_of(task)
            for task in self.tasks.values()
            if task.state < COMPLETED or task.state == DEAD
        }


def _submit_large(scene):
    """Returns a submit with any options, whose payloads are kept in a volume."""
    command = submit(scene)
    if not hasattr(command, "tasks"):
        return command._replace(payload=scene.random.randbytes(3_000))
    large = [task._replace(payload=scene.random.randbytes(3_000)) for task in command.tasks]
    return command._replace(tasks=large)


def _store(path, entries, unapplied_count):
    batches = list(batched(entries, ENTRIES_PER_BATCH, strict=False))
    with DataDirectory.open(path, NODE_ID) as directory:
        log, state = directory.open_stores()
        applier = Applier(state)
        for number, batch in enumerate(batches):
            log.write(LogBatch(entries=list(batch), term=1))
            if number < len(batches) - unapplied_count:
                _apply(applier, batch)
                _write(applier)
            if number in REOPENED_AFTER:
                log.close()
                state.close()
                log, state = directory.open_stores()
                applier = Applier(state)
        log.write(LogBatch(drop_below=FIRST_LOGGED_BATCH * ENTRIES_PER_BATCH))
        log.close()
        state.close()


def _apply(applier, entries):
    for index, term, command in entries:
        if command.startswith(REGULAR):
            applier.apply(command[1:])
        applier.applied(index, term, None)


def _write(applier):
    applier.begin_write()()
    applier.end_write()


def flip_somewhere(path, chance):
    damage.flip(path, chance.randrange(path.stat().st_size), chance.randrange(8))


def flip_in_block(path, chance):
    start, size = chance.choice(data_blocks(path, path.read_bytes()))
    damage.flip(path, start + chance.randrange(size))


def truncate(path, chance):
    os.truncate(path, chance.randrange(path.stat().st_size))


def delete(path, chance):
    path.unlink()


FILES = (
    *("state/*.volume", "state/*.ldb", "state/*.log", "state/MANIFEST-*", "state/CURRENT"),
    *("log/*.entries", "log/*.ldb", "log/*.log", "log/MANIFEST-*", "log/CURRENT", "witness"),
)
HARMS = (flip_somewhere, truncate, delete)


def harm_a_copy(broker, copy, pattern, harm, seed=0):
    """Copies the broker's folder to `copy`, and damages one file there."""
    chance = random.Random(seed)
    damage.clone(broker.path, copy)
    harm(chance.choice(sorted(copy.glob(pattern))), chance)
    return copy


def accept(report):
    return True


def repair_and_judge(broker, path: Path):
    """Repairs a damaged copy, and checks what it reports and what a broker then does."""
    report = repair(path, accept)
    assert repair(path, accept).healthy
    listed = report.losses.casualties if report.losses else {}
    examination = report.examination
    with DataDirectory.open(path, NODE_ID) as directory:
        log, state = directory.open_stores()
        with closing(log), closing(state):
            applier = Applier(state)
            if log.last_index > state.index:
                _apply(applier, log.read(state.index + 1, log.last_index - state.index))
            is_inexact = examination.loses_records and broker.has_unapplied
            if not (is_inexact or examination.lost or examination.log.may_lack_end):
                _check_tasks(broker, applier.machine.state.tasks, report)
            _write(applier)
    with closing(StateStore.open(path / "state")) as state:
        applier = Applier(state)
        _redrive_and_run(applier.machine, listed)
        _write(applier)
        assert first_mistake(state.iterate()) == ""
    return report


def _check_tasks(broker, tasks, report):
    """Checks that the report leaves out no task that is lost, has ended, or would run again."""
    listed = report.losses.casualties if report.losses else {}
    has_lost_tasks = any("of tasks" in line for line in report.lines())
    for task_id in broker.tasks.keys() - listed.keys():
        expected = broker.tasks[task_id]
        task = tasks.load(task_id)
        if task is None:
            assert has_lost_tasks
        elif report.losses is None:
            assert task.state == expected.state
        elif expected.state >= COMPLETED:
            assert task.state >= COMPLETED
        else:
            assert task.state < COMPLETED
            assert tasks.payload_of(task) == broker.payloads[task_id]


def _redrive_and_run(machine, listed):
    """Redrives the listed tasks, and runs all tasks. None may get a stand-in for its payload."""
    tasks = filter(None, map(machine.state.tasks.load, listed))
    owing_undos = {task.id for task in tasks if task.is_dead_with_undos}
    reply_of = machine.reply

    def checked_reply(result):
        reply = reply_of(result)
        for task in reply.tasks if isinstance(reply, Claimed) else ():
            assert task.task_id in owing_undos or not task.payload.startswith(LOST_PAYLOAD[:5])
        return reply

    redrive = commands.RedriveDead(list(listed))
    machine.apply(encode_entry(machine.elapsed_ms, machine.wall_ms, [redrive], machine.level))
    with mock.patch.object(machine, "reply", checked_reply):
        for _ in run_everything(machine):
            pass
