"""A repair loses only what is damaged, names it, and leaves a broker that runs."""

import errno
import json
import os
import shutil
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from click.testing import CliRunner

import taskq
from cluster.replication.members.founding_record import as_only_member
from cluster.replication.offline import mending
from cluster.replication.offline.repairing import repair
from cluster.replication.raft.raft import NO_OP, REGULAR
from cluster.replication.state.applier import Applier
from cluster.storage.directory import DataDirectory
from cluster.storage.errors import FolderRefused, NoIdentity, StorageFailed, Unfinished
from cluster.storage.folder.audit_file import AUDIT_NAME
from cluster.storage.log.log_records import LogBatch
from cluster.storage.state.state_store import StateStore
from taskq.cli.main import cli
from taskq.client.worker_session import completed
from taskq.commands import (
    CancelTask,
    ClaimTask,
    Configure,
    RaiseLevel,
    RedriveDead,
    SubmitTask,
    TaskResult,
)
from taskq.levels import LEVEL_FLOOR, LEVEL_MAX
from taskq.machine.live.usage import failed_key
from taskq.machine.mending.ending import PAYLOAD_LOST_REASON
from taskq.machine.mending.workflows import CHILD_LOST_ERROR, STEPS_LOST_REASON
from taskq.machine.records import keys
from taskq.machine.records.entry import encode_entry
from taskq.machine.steps.owners import OWNED_BY, OWNERS
from taskq.machine.steps.records import STEP
from taskq.machine.store.task import (
    CANCELLED,
    COMPLETED,
    DEAD,
    EXPIRED,
    READY,
    SCHEDULED,
    shown,
)
from taskq.messages.actions import ActOnIds
from taskq.messages.flow import Enqueue, NewTask
from taskq.messages.steps import Child, PutSteps, Restart, StepResult, Wait
from tests.integration.storage import damage
from tests.integration.storage.damaged_broker import NODE_ID, accept
from tests.nodes import serving_node

WALL_MS = 1_800_000_000_000
WORKER = b"w" * 16


def id_of(number):
    return number.to_bytes(16)


def payload_of(number):
    return damage.command(number, size=3_000)  # large enough for a volume


class StoppedBroker:
    """Writes a data folder as a broker would, one entry at a time."""

    def __init__(self, path, level=LEVEL_MAX):
        self.path = path
        self._level = level
        self._claim_count = 0
        with self._open() as (log, _):
            log.write(LogBatch(entries=[(1, 0, NO_OP)], term=1))
        self.apply(RaiseLevel(self._level))

    @contextmanager
    def _open(self):
        with DataDirectory.open(self.path, NODE_ID) as directory:
            log, state = directory.open_stores()
            with closing(log), closing(state):
                yield log, state

    @contextmanager
    def _caught_up(self):
        with self._open() as (log, state):
            applier = Applier(state)
            for index in range(max(state.index, 1) + 1, log.last_index + 1):
                [(_, term, command)] = log.read(index, count=1)
                applier.apply(command[1:])
                applier.applied(index, term, None)
            yield log, applier

    def apply(self, *commands, is_stored=True):
        """Logs and applies one entry, and returns the last reply."""
        with self._caught_up() as (log, applier):
            index = log.last_index + 1
            entry = encode_entry(index, WALL_MS + index, commands, self._level)
            log.write(LogBatch(entries=[(index, 1, REGULAR + entry)]))
            reply = applier.machine.reply(applier.apply(entry).results[-1])
            applier.applied(index, 1, None)
            if is_stored:
                applier.begin_write()()
        return reply

    def submit(self, *numbers, **options):
        self.apply(*(SubmitTask(id_of(n), "q", "", payload_of(n), **options) for n in numbers))

    def claim(self, count=1, *, is_stored=True):
        self._claim_count += 1
        command = ClaimTask(WORKER, self._claim_count, self._claim_count, ["q"], count)
        return self.apply(command, is_stored=is_stored).tasks

    def shorten_log(self):
        """Drops the entries that the state includes, except for two without commands."""
        self.apply(RaiseLevel(self._level))
        self.apply(RaiseLevel(self._level))
        with self._open() as (log, state):
            log.write(LogBatch(drop_below=state.index - 1))

    def flip_payload(self, number):
        payload = payload_of(number)
        [path] = [path for path in self.path.glob("state/*.volume") if payload in path.read_bytes()]
        damage.flip(path, path.read_bytes().find(payload))

    def record(self, key):
        with self._open() as (_, state):
            return state.get(key)

    def overwrite(self, prefix, value=None):
        """Deletes or replaces records, and leaves the files intact, as a repair by 0.6.0 does."""
        with closing(StateStore.open(self.path / "state")) as state:
            changes = {key: value for key, _ in state.iterate(prefix)}
            state.write(changes, state.index, state.terms, state.digest)

    def task(self, number):
        with self._caught_up() as (_, applier):
            return applier.machine.state.tasks.load(id_of(number))

    def files(self):
        return {name: data for name, data in damage.content(self.path).items() if name != "lock"}


@pytest.fixture
def broker(tmp_path):
    return StoppedBroker(tmp_path / "home" / "data")


@pytest.fixture
def damaged(broker):
    """Has the waiting tasks 1 to 3, of which task 2 has a damaged payload."""
    broker.submit(1, 2, 3)
    broker.shorten_log()
    broker.flip_payload(2)
    return broker


def listed(report):
    return sorted(int.from_bytes(task_id) for task_id in report.losses.casualties)


def run_command(*words):
    return CliRunner().invoke(cli, list(map(str, words)))


def test_only_the_task_with_the_damaged_payload_becomes_a_dead_letter(damaged):
    assert listed(repair(damaged.path, accept)) == [2]
    assert damaged.task(2).state == DEAD
    assert damaged.task(2).reason == PAYLOAD_LOST_REASON
    assert [task.payload for task in damaged.claim(3)] == [payload_of(1), payload_of(3)]


def test_the_command_lists_the_task_and_needs_consent(damaged):
    before = damaged.files()
    refused = run_command("repair", damaged.path, "--yes")
    assert refused.exit_code == 1
    assert shown(id_of(2)) in refused.stdout
    assert damaged.files() == before

    document = json.loads(run_command("repair", damaged.path, "--accept-loss", "--json").stdout)
    assert [task["id"] for task in document["tasks"]] == [shown(id_of(2))]
    assert json.loads((damaged.path / AUDIT_NAME).read_text())["tasks"] == document["tasks"]


def test_no_redrive_runs_a_task_without_its_payload(broker):
    terms = {"keep_args": "1"}
    broker.apply(Enqueue([NewTask(id_of(1), "q", payload=payload_of(1), terms=terms)]))
    broker.shorten_log()
    broker.flip_payload(1)
    repair(broker.path, accept)

    broker.apply(RedriveDead([id_of(1)]))
    assert broker.claim() == []
    assert broker.task(1).state == EXPIRED
    assert broker.apply(ActOnIds("redrive", [id_of(1)])).done == 0


def test_running_delayed_and_dead_tasks_become_dead_letters_too(broker):
    broker.submit(1, 2)
    broker.submit(3, delay_ms=3_600_000)
    failing, _ = broker.claim(2)
    broker.apply(TaskResult(failing.task_id, failing.token, False, error="oops", retry=False))
    broker.shorten_log()
    for path in broker.path.glob("state/*.volume"):
        path.unlink()

    assert listed(repair(broker.path, accept)) == [1, 2, 3]
    for number in (1, 2, 3):
        assert broker.task(number).state == DEAD
        assert broker.task(number).reason.startswith(PAYLOAD_LOST_REASON)
    assert "oops" in broker.task(1).reason


def test_entries_after_the_state_keep_their_effect(broker):
    broker.submit(1, 2, 3)
    broker.shorten_log()
    for task in broker.claim(2, is_stored=False):
        broker.apply(TaskResult(task.task_id, task.token, True), is_stored=False)
    broker.flip_payload(1)

    assert repair(broker.path, accept).lossless
    assert [broker.task(number).state for number in (1, 2, 3)] == [COMPLETED, COMPLETED, READY]


def test_a_payload_whose_submit_is_still_in_the_log_is_restored(broker):
    broker.shorten_log()
    broker.submit(1)
    broker.flip_payload(1)

    assert repair(broker.path, accept).lossless
    assert [task.payload for task in broker.claim()] == [payload_of(1)]


def test_a_folder_that_an_earlier_repair_left_without_a_payload_is_mended(broker):
    broker.submit(1, 2)
    broker.shorten_log()
    broker.overwrite(keys.PAYLOAD + id_of(1))

    assert listed(repair(broker.path, accept)) == [1]
    assert [task.payload for task in broker.claim(2)] == [payload_of(2)]


def test_submits_and_completions_after_a_hole_in_the_log_are_kept(broker):
    broker.submit(1)
    broker.shorten_log()
    large = damage.command(0, size=100_000)  # an entry of this size gets a file of its own
    claim = ClaimTask(WORKER, 1, 1, ["q"])
    [task] = broker.apply(SubmitTask(id_of(2), "q", "", large), claim, is_stored=False).tasks
    outcome = TaskResult(task.task_id, task.token, True)
    broker.apply(SubmitTask(id_of(3), "q"), outcome, is_stored=False)
    [entry_file] = broker.path.glob("log/*.entries")
    entry_file.unlink()

    assert repair(broker.path, accept).examination.lost == [(6, 6)]
    assert broker.task(1).state == COMPLETED
    assert broker.task(2) is None
    assert broker.task(3).state == READY


def test_a_state_that_ends_before_the_log_begins_gets_the_later_entries(broker, tmp_path):
    broker.submit(1)
    older_state = damage.clone(broker.path / "state", tmp_path / "older")
    broker.submit(2)
    broker.shorten_log()
    broker.submit(3)
    shutil.rmtree(broker.path / "state")
    older_state.rename(broker.path / "state")

    assert repair(broker.path, accept).examination.lost == [(4, 4)]
    assert [task.payload for task in broker.claim(3)] == [payload_of(1), payload_of(3)]


def test_a_missing_state_keeps_the_tasks_in_the_log(broker):
    broker.submit(1)
    broker.shorten_log()
    broker.submit(2)
    shutil.rmtree(broker.path / "state")

    assert repair(broker.path, accept).examination.lost == [(2, 3)]
    assert [task.payload for task in broker.claim(2)] == [payload_of(2)]


def test_a_lost_index_loses_no_task_and_keeps_the_order(broker):
    broker.submit(3, 1, 2)
    broker.shorten_log()
    broker.overwrite(keys.READY)

    assert listed(repair(broker.path, accept)) == []
    assert [task.task_id for task in broker.claim(3)] == [id_of(3), id_of(1), id_of(2)]


def test_a_recount_at_the_floor_writes_no_record_of_a_later_level(tmp_path):
    broker = StoppedBroker(tmp_path / "data", LEVEL_FLOOR)
    broker.submit(1, 2)
    broker.shorten_log()
    broker.overwrite(keys.READY)

    assert listed(repair(broker.path, accept)) == []
    assert broker.record(keys.USAGE) is None


def test_a_recount_restores_the_dead_bytes_of_a_workflow(broker):
    broker.submit(1)
    [run] = broker.claim()
    broker.apply(PutSteps(run.task_id, run.token, [StepResult("charge", value=bytes(500))]))
    broker.apply(TaskResult(run.task_id, run.token, False, error="oops", retry=False))
    key = failed_key("q", "")
    before = broker.record(key)
    broker.shorten_log()
    broker.overwrite(keys.USAGE + b"q")

    assert listed(repair(broker.path, accept)) == []
    assert before is not None
    assert broker.record(key) == before


def test_after_a_recount_a_full_queue_refuses_no_logged_submit_of_another(broker):
    broker.apply(Configure({"queue_depth_threshold": 2}))
    broker.submit(1, 2)
    broker.shorten_log()
    broker.apply(SubmitTask(id_of(3), "other"), is_stored=False)
    broker.overwrite(keys.READY)

    repair(broker.path, accept)

    assert broker.task(3).state == READY


def test_a_task_whose_head_is_lost_is_listed(broker):
    broker.submit(1, 2)
    broker.shorten_log()
    broker.overwrite(keys.TASK + id_of(1))

    assert listed(repair(broker.path, accept)) == [1]
    assert [task.task_id for task in broker.claim(2)] == [id_of(2)]


def test_a_cancelled_task_whose_older_head_reappears_does_not_run(broker):
    broker.apply(SubmitTask(id_of(1), "q"))
    older_head = broker.record(keys.TASK + id_of(1))
    assert broker.apply(CancelTask(id_of(1))).state == CANCELLED
    broker.shorten_log()
    broker.overwrite(keys.TASK + id_of(1), older_head)

    assert listed(repair(broker.path, accept)) == [1]
    assert broker.task(1).state == DEAD


def test_only_the_workflow_whose_steps_are_lost_becomes_a_dead_letter(broker):
    broker.submit(1, 2)
    for task in broker.claim(2):
        broker.apply(PutSteps(task.task_id, task.token, [StepResult("charge")]))
    broker.shorten_log()
    broker.overwrite(STEP + id_of(1))

    assert listed(repair(broker.path, accept)) == [1]
    assert broker.task(1).reason == STEPS_LOST_REASON
    assert broker.task(2).steps


def test_a_workflow_learns_that_its_child_is_lost(broker):
    broker.submit(1)
    [parent] = broker.claim()
    child = Child("ship", NewTask(id_of(2), "other"))
    broker.apply(Wait(parent.task_id, parent.token, ended=1, told=1, children=[child]))
    assert broker.task(1).state == SCHEDULED
    broker.shorten_log()
    broker.overwrite(keys.TASK + id_of(2))

    repair(broker.path, accept)
    assert broker.task(1).state == READY
    with closing(StateStore.open(broker.path / "state")) as state:
        [(_, step)] = state.iterate(STEP)
    assert CHILD_LOST_ERROR.encode() in step


def restarted_workflow(broker):
    """Leaves the completed workflow 1, and its waiting children 2 and 3 from before a restart."""
    broker.submit(1)
    [first] = broker.claim()
    children = [Child(f"ship/{number}", NewTask(id_of(number), "other")) for number in (2, 3)]
    broker.apply(PutSteps(first.task_id, first.token, [], children=children))
    broker.apply(Restart(first.task_id, first.token, b""))
    [second] = broker.claim()
    broker.apply(TaskResult(second.task_id, second.token, True))
    broker.shorten_log()


def owner_records(broker):
    with closing(StateStore.open(broker.path / "state")) as state:
        return list(state.iterate(OWNERS))


@pytest.mark.parametrize("lost_prefix", [OWNED_BY, keys.TASK + id_of(2)], ids=["list", "child"])
def test_a_repaired_workflow_is_still_deleted_with_its_earlier_children(broker, lost_prefix):
    restarted_workflow(broker)
    broker.overwrite(lost_prefix)
    repair(broker.path, accept)

    broker.apply(CancelTask(id_of(2)), CancelTask(id_of(3)), ActOnIds("delete", [id_of(1)]))

    assert broker.task(2) is None
    assert broker.task(3) is None
    assert owner_records(broker) == []


def test_the_children_of_a_lost_workflow_lose_their_owner(broker):
    restarted_workflow(broker)
    broker.overwrite(keys.TASK + id_of(1))

    repair(broker.path, accept)

    assert broker.task(2).state == READY
    assert owner_records(broker) == []


def test_a_repair_keeps_the_pending_deletion_of_a_child_and_the_count_of_deletions(broker):
    restarted_workflow(broker)
    broker.apply(ActOnIds("delete", [id_of(1)]))
    deletions = broker.record(keys.DELETIONS)
    broker.shorten_log()
    broker.overwrite(keys.TASK + id_of(2))
    repair(broker.path, accept)
    assert broker.record(keys.DELETIONS) == deletions

    broker.apply(CancelTask(id_of(3)))

    assert broker.task(3) is None
    assert owner_records(broker) == []


def test_a_state_that_does_not_run_is_refused_and_unchanged(broker, monkeypatch):
    def crash(machine):
        raise AssertionError("a key without its successor")

    broker.submit(1)
    broker.shorten_log()
    broker.overwrite(keys.READY)
    before = broker.files()
    monkeypatch.setattr(mending, "run_everything", crash)
    with pytest.raises(FolderRefused, match="backup restore"):
        repair(broker.path, accept)
    assert broker.files() == before


@pytest.mark.parametrize("suffix", [".volume", ".ldb", ".log", "CURRENT", "witness", ".json"])
def test_a_read_error_makes_a_repair_drop_nothing(damaged, monkeypatch, suffix):
    def guarded(call):
        def fail_or_call(path, *args, **keywords):
            if str(path).endswith(suffix):
                raise OSError(errno.EIO, os.strerror(errno.EIO))
            return call(path, *args, **keywords)

        return fail_or_call

    before = damaged.files()
    with monkeypatch.context() as patch:
        patch.setattr(os, "open", guarded(os.open))
        patch.setattr(Path, "open", guarded(Path.open))
        with pytest.raises(StorageFailed):
            repair(damaged.path, accept)
    assert damaged.files() == before
    assert listed(repair(damaged.path, accept)) == [2]


def test_a_repair_needs_no_hard_links(broker, monkeypatch):
    def refuse_link(source, target):
        raise OSError(errno.EPERM, os.strerror(errno.EPERM))

    broker.submit(1)
    broker.shorten_log()
    broker.overwrite(keys.READY)
    monkeypatch.setattr(os, "link", refuse_link)
    assert repair(broker.path, accept).is_repaired
    assert len(broker.claim()) == 1


@pytest.mark.parametrize("harm", [os.unlink, lambda path: damage.flip(path, 40)])
def test_the_remedy_for_a_lost_identity_works(broker, tmp_path, harm):
    broker.submit(1)
    harm(broker.path / "node.json")
    with pytest.raises(NoIdentity, match="empty data folder"):
        repair(broker.path, accept)

    shutil.copy(StoppedBroker(tmp_path / "empty").path / "node.json", broker.path)
    assert repair(broker.path, accept).healthy
    assert len(broker.claim()) == 1


@pytest.fixture
def member(damaged):
    with DataDirectory.open(damaged.path, NODE_ID) as directory:
        directory.update_identity(as_only_member(directory.identity))
    return damaged


def test_the_state_of_a_member_is_mended_only_by_a_recovery(member):
    before = member.files()
    with pytest.raises(FolderRefused, match="cluster recover"):
        repair(member.path, accept)
    assert run_command("cluster", "recover", "--data-dir", member.path, "--yes").exit_code == 1
    assert member.files() == before

    done = run_command("cluster", "recover", "--data-dir", member.path, "--accept-loss", "--yes")
    assert done.exit_code == 0
    assert shown(id_of(2)) in done.stdout
    assert repair(member.path, accept).healthy


def test_a_member_that_has_lost_its_log_too_is_recovered(member):
    shutil.rmtree(member.path / "log")
    done = run_command("cluster", "recover", "--data-dir", member.path, "--accept-loss", "--yes")
    assert done.exit_code == 0
    assert repair(member.path, accept).healthy


def test_a_mended_member_cannot_start_until_its_recovery_is_done(member):
    repair(member.path, accept, for_recovery=True)
    with pytest.raises(Unfinished):
        DataDirectory.open(member.path, NODE_ID)
    done = run_command("cluster", "recover", "--data-dir", member.path, "--accept-loss", "--yes")
    assert done.exit_code == 0


def run_remaining_tasks(home, **node_options):
    """Starts a node, redrives the dead letters, and returns the payloads that a worker gets."""
    node_settings = {"raft.node_id": NODE_ID}
    with (
        serving_node(home, node_settings, **node_options) as node,
        taskq.Client(node.url) as client,
    ):
        client.call(RedriveDead([id_of(2)]))
        session = client.worker()
        tasks = session.claim(["q"], max_tasks=10)
        if tasks:
            session.complete_many([completed(task) for task in tasks])
    return [task.payload for task in tasks]


@pytest.mark.slow
def test_a_node_serves_a_state_that_is_ahead_of_its_lost_log(damaged):
    shutil.rmtree(damaged.path / "log")
    repair(damaged.path, accept)
    assert run_remaining_tasks(damaged.path.parent) == [payload_of(1), payload_of(3)]
    assert run_remaining_tasks(damaged.path.parent) == []
