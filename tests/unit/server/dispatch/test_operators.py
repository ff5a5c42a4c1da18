"""What operators and viewers send, through a node that does not lead, and with limited keys."""

import pytest
import structlog

from cluster.server.access.access import Access, codes_of
from taskq import commands
from taskq.errors import STOPPING, ErrorCode, as_exception, refuse
from taskq.limits import GATEWAY_WORKER_MARK
from taskq.machine.machine import QUESTIONS
from taskq.messages.actions import (
    ACT_COUNT_MAX,
    ActOnTasks,
    Intent,
    ListTaskNames,
    PreviewActions,
    ReportShutdownTimeout,
    StopWorker,
)
from taskq.messages.mailbox import ReadAnswer
from taskq.messages.needed import FindNeededTask
from taskq.messages.schedules import ReviewWorker
from taskq.messages.steps import FindReceiver, LoadSteps
from taskq.registry import MESSAGES, Sort
from taskq.results import TaskState
from tests.unit.server.access.test_scope import Alone, Behind, key_of
from tests.unit.server.rig import Rig, claim, submit, task_id

WORKER = b"w" * 16


def access():
    keys = [key_of("admin", "root"), key_of("admin", "mail", "mail.*"), key_of("viewer", "viewer")]
    return Access(enabled=True, keys=[*keys, key_of("producer", "producer")])


@pytest.fixture(params=[Alone, Behind])
def node(request):
    return request.param(access())


def fill(node, count, queue, first=1):
    tasks = [submit(number, queue) for number in range(first, first + count)]
    node.ask(node.peer("root"), commands.SubmitTasks(tasks))
    return [task.id for task in tasks]


def test_a_limited_key_acts_only_in_its_queues(node):
    ours, (theirs,) = fill(node, ACT_COUNT_MAX + 1, "mail.a"), fill(node, 1, "sms", 500)
    mail, nobodys = node.peer("mail"), task_id(999)
    assert node.ask(mail, ActOnTasks("cancel", queue="sms")).code == "PERMISSION_DENIED"
    acted = node.ask(mail, ActOnTasks("redrive", [nobodys, ours[0], theirs]))
    reasons = [(nobodys, "not_found"), (ours[0], "wrong_state"), (theirs, "not_found")]
    assert [one[:2] for one in acted.skipped] == reasons
    first = node.ask(mail, ActOnTasks("cancel", all_tasks=True))
    assert not any(one in first.after for one in ours), "the cursor is sealed"
    rest = node.ask(mail, ActOnTasks("cancel", all_tasks=True, after=first.after))
    assert (first.done + rest.done, rest.after) == (len(ours), None)
    assert node.ask(node.peer("root"), commands.QueryStatus(theirs)).state == TaskState.READY
    assert [one.ready for one in node.ask(mail, ListTaskNames()).names] == [0]


def test_run_now_wakes_a_claim_and_delete_a_query(node):
    root = node.peer("root")
    for number in (1, 2):
        node.ask(root, submit(number, delay_ms=60_000))
    claimed, asked = root.send(claim(), commands.QueryStatus(task_id(2), 10_000))
    node.ask(root, ActOnTasks("run_now", [task_id(1)]))
    node.ask(root, ActOnTasks("delete", [task_id(2)]))
    assert [one.task_id for one in root.answer(claimed).tasks] == [task_id(1)]
    assert root.answer(asked).code == "NOT_FOUND"


@pytest.mark.parametrize("committed", [False, True])
def test_an_action_whose_leader_goes_is_done_or_unknown(committed):
    node = Behind(access())
    ids, root, group = fill(node, 3, "q"), node.peer("root"), node.group
    group.replica("n1").held = True
    (request,) = root.send(ActOnTasks("cancel", ids))
    group.settle()
    group.replica("n1").step_down(committed=committed)
    group.elect("n3")
    group.loop.advance(1)
    answer = root.answer(request)
    assert answer.unknown if committed else answer.done == 3
    assert node.ask(root, ActOnTasks("cancel", ids)).done == 0
    assert node.ask(root, commands.GetStats()).totals["cancelled"] == 3


def test_a_full_disk_refuses_only_redrives():
    rig = Rig()
    peer = rig.peer()
    peer.ask(submit(1))
    rig.replica.growth_refused = lambda: refuse(ErrorCode.DISK_FULL, "full")
    assert peer.ask(ActOnTasks("redrive", queue="q")).code == "DISK_FULL"
    assert peer.ask(ActOnTasks("delete", queue="q")).done == 1


def test_the_audit_log_has_action_filter_and_numbers(node):
    fill(node, 3, "q")
    root = node.peer("root")
    node.ask(root, commands.RegisterWorker(WORKER))
    with structlog.testing.capture_logs() as lines:
        node.ask(root, commands.PurgeQueue("q", 1))
        node.ask(root, commands.PurgeQueue("q", 1))
        node.ask(root, ActOnTasks("cancel", queue="q", name=""))
        node.ask(node.peer("producer"), ActOnTasks("delete", state=TaskState.DEAD.value))
        node.ask(root, StopWorker(WORKER))
    first, second, acted, refused, stop = lines
    assert first["cancelled"] == second["cancelled"] == 1
    assert (acted["action"], acted["filter"]) == ("cancel", {"queue": "q", "name": ""})
    assert (acted["done"], acted["skipped"], acted["more"]) == (1, {"wrong_state": 2}, False)
    assert (refused["filter"], refused["outcome"]) == ({"state": "dead"}, "PERMISSION_DENIED")
    assert (stop["event"], stop["outcome"]) == ("StopWorker", "done")


def test_a_stopped_worker_gets_nothing_new_and_keeps_what_it_has(node):
    fill(node, 1, "q")
    root = node.peer("root")
    (run,) = node.ask(root, claim(1)).tasks
    (parked,) = root.send(claim(2)._replace(lowest_unanswered=1))
    assert node.ask(root, StopWorker(WORKER)).leased == 1
    refusal = root.answer(parked)
    assert (refusal.code, as_exception(refusal).code) == ("TOO_MANY_CLAIMS", "WORKER_STOPPING")
    assert node.ask(root, claim(1)).tasks == [run], "an answer that was lost"
    assert node.ask(root, claim(3)) == refusal
    fill(node, 1, "q", 2)
    node.ask(root, commands.RegisterWorker(WORKER))
    assert node.ask(root, claim(4)) == refusal
    assert node.ask(root, commands.Heartbeat(WORKER, [run.token])) == ([], [], True)
    assert node.ask(root, commands.ListWorkers()).workers[0].stopping
    assert node.ask(root, commands.Ack(run.task_id, run.token)).state == TaskState.COMPLETED
    assert node.ask(root, commands.ExplainQueues(["q"])).causes[0].code == "no_worker"
    node.ask(root, commands.DeregisterWorker(WORKER))
    assert node.ask(root, StopWorker(WORKER)).code == "NOT_FOUND"
    assert len(node.ask(root, claim(5)).tasks) == 1


def test_a_stop_outlasts_a_change_of_leader_and_a_silence():
    node = Behind(access())
    root = node.peer("root")
    node.ask(root, commands.RegisterWorker(WORKER, heartbeat_interval_ms=100))
    node.ask(root, StopWorker(WORKER))
    node.group.elect("n3")
    assert node.ask(root, claim(1)) == STOPPING
    node.group.loop.advance(1)
    node.group.replica("n3").commit([(commands.Advance(), None, None)])
    assert node.ask(root, commands.ListWorkers()).workers == []
    assert node.ask(root, commands.Heartbeat(WORKER, [])).stop


def test_a_shutdown_timeout_outlasts_a_silence():
    node = Behind(access())
    root = node.peer("root")
    node.ask(root, commands.RegisterWorker(WORKER, heartbeat_interval_ms=100))
    node.ask(root, ReportShutdownTimeout(WORKER, 300_000))
    node.group.elect("n3")
    node.group.loop.advance(1)
    node.group.replica("n3").commit([(commands.Advance(), None, None)])
    assert node.ask(root, commands.ListWorkers()).workers == []
    node.ask(root, commands.Heartbeat(WORKER, []))
    (worker,) = node.ask(root, commands.ListWorkers()).workers
    assert worker.shutdown_timeout_ms == 300_000


def test_a_limited_key_previews_only_tasks_of_its_queues(node):
    task_ids = fill(node, 1, "mail.a") + fill(node, 1, "sms", 500)
    query = PreviewActions([Intent(task, "cancel") for task in task_ids])
    previews = node.ask(node.peer("mail"), query).previews
    assert [preview.reason for preview in previews] == ["", "not_found"]


def test_a_limited_key_cannot_report_the_shutdown_timeout_of_another_keys_worker(node):
    root = node.peer("root")
    node.ask(root, commands.RegisterWorker(WORKER))
    node.ask(node.peer("mail"), ReportShutdownTimeout(WORKER, 1))
    (worker,) = node.ask(root, commands.ListWorkers()).workers
    assert worker.shutdown_timeout_ms is None


def test_a_limited_key_stops_only_its_own_workers(node):
    root, mail = node.peer("root"), node.peer("mail")
    for peer in (root, mail):
        node.ask(peer, commands.RegisterWorker(WORKER))
    assert node.ask(mail, StopWorker(WORKER)).code == "NOT_FOUND"
    (own,) = node.ask(mail, commands.ListWorkers()).workers
    assert node.ask(mail, StopWorker(own.worker_id)).leased == 0
    stops = [node.ask(peer, commands.Heartbeat(WORKER, [])).stop for peer in (root, mail)]
    assert stops == [False, True]


def test_a_part_of_a_gateway_cannot_be_stopped():
    peer, worker_id = Rig().peer(), GATEWAY_WORKER_MARK.ljust(16, b"w")
    peer.ask(commands.RegisterWorker(worker_id))
    assert peer.ask(StopWorker(worker_id)).code == "NOT_FOUND"


def test_a_viewer_may_send_every_question_and_nothing_else(node):
    others = {row.shape for row in MESSAGES.values() if row.sort is Sort.SESSION}
    others |= {commands.GetCluster, commands.GetHistory}
    questions = {*QUESTIONS} - {LoadSteps, FindReceiver}  # only for the holder of a lease
    questions.remove(ReadAnswer)  # only for senders
    questions -= {ReviewWorker, FindNeededTask}  # only for workers
    assert {MESSAGES[code].shape for code in codes_of("viewer")} == questions | others
    (task,), viewer = fill(node, 1, "q"), node.peer("viewer")
    assert node.ask(viewer, commands.Ping()).role == "viewer"
    assert node.ask(viewer, commands.CancelTask(task)).code == "PERMISSION_DENIED"
    assert node.ask(viewer, commands.QueryStatus(task)).state == TaskState.READY
