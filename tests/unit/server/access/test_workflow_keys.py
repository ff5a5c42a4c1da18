"""What a node checks before steps go into the log: keys, webhooks, and its disk."""

import pytest

from cluster.server.access.access import Access
from taskq import commands
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.messages import schedules
from taskq.messages.flow import Enqueue, NewTask, PutLimit
from taskq.messages.steps import (
    GRAPH_NAME,
    SCOPE_HEADER,
    Child,
    FindKey,
    FindReceiver,
    LoadSteps,
    PutSteps,
    ReadSteps,
    RedriveFrom,
    Restart,
    SendSignal,
    Signal,
    StepResult,
    Wait,
)
from tests.unit.server.access.test_scope import (
    OUR_LEASED,
    OURS,
    THEIR_DEAD,
    THEIR_LEASED,
    THEIRS,
    Alone,
    Behind,
    Filled,
    key_of,
)
from tests.unit.server.rig import claim, task_id

NEW = task_id(50)
FORGED = {SCOPE_HEADER: "*"}
GRAPH = NewTask(NEW, OURS, GRAPH_NAME, headers=FORGED)
SCHEDULE = schedules.PutSchedule("s", OURS, GRAPH_NAME, every_ms=60_000, headers=FORGED)


@pytest.fixture(params=[Alone, Behind])
def filled(request):
    return Filled(request.param())


def code(reply):
    return reply.code if isinstance(reply, Refusal) else None


def run_of(filled, number=OUR_LEASED):
    return task_id(number), filled.token(number)


def test_the_steps_of_another_queue_are_not_there(filled):
    run = run_of(filled, THEIR_LEASED)
    for command in (
        *(PutSteps(*run), Wait(*run, 0, 1), LoadSteps(*run), Restart(*run)),
        *(Signal(run[0], "go", "1"), ReadSteps(run[0]), RedriveFrom(task_id(THEIR_DEAD))),
    ):
        assert code(filled.ask(command)) == "NOT_FOUND", command
    assert code(filled.ask(FindKey(THEIRS, "k"))) == "PERMISSION_DENIED"


def test_a_run_yields_only_to_its_own_queues(filled):
    run = run_of(filled)
    assert code(filled.ask(LoadSteps(*run, yields_to=[OURS]))) is None
    assert code(filled.ask(LoadSteps(*run, yields_to=[THEIRS]))) == "PERMISSION_DENIED"


def test_a_worker_makes_children_in_its_own_queues(filled):
    worker, run = filled.node.peer("mail worker"), run_of(filled)

    def put(queue, **terms):
        child = Child("a", NewTask(NEW, queue, terms=terms))
        return code(filled.node.ask(worker, PutSteps(*run, [], [child])))

    assert put(THEIRS) == "PERMISSION_DENIED"
    assert put("mail.other") is None
    assert len(filled.node.ask(worker, LoadSteps(*run)).steps) == 1
    producer = filled.node.peer("mail producer")
    assert code(filled.node.ask(producer, LoadSteps(*run))) == "PERMISSION_DENIED"


def test_a_worker_signals_only_under_a_lease_and_in_its_own_queues(filled):
    worker, run = filled.node.peer("mail worker"), run_of(filled)
    stale, theirs = (run[0], run[1] + 1_000), run_of(filled, THEIR_LEASED)
    assert code(filled.ask(Enqueue([NewTask(NEW, OURS, terms={"unique": "k"})]))) is None
    for command, expected in (
        (Signal(NEW, "go", "1"), "PERMISSION_DENIED"),
        (SendSignal(*stale, NEW, "go", "1"), "STALE_TOKEN"),
        (SendSignal(*theirs, NEW, "go", "1"), "NOT_FOUND"),
        (SendSignal(*run, theirs[0], "go", "1"), "NOT_FOUND"),
        (FindReceiver(*stale, OURS, "k"), "STALE_TOKEN"),
        (FindReceiver(*theirs, OURS, "k"), "NOT_FOUND"),
        (FindReceiver(*run, THEIRS, "k"), "PERMISSION_DENIED"),
    ):
        assert code(filled.node.ask(worker, command)) == expected, command
    assert filled.node.ask(worker, FindReceiver(*run, OURS, "k")).task_id == NEW
    sent = [filled.node.ask(worker, SendSignal(*run, NEW, "go", "1")) for _ in range(2)]
    assert [one.known for one in sent] == [False, True]


@pytest.mark.parametrize(
    "make",
    [
        lambda _: [commands.SubmitTask(*GRAPH[:-1])],
        lambda _: [commands.SubmitTasks([[NEW, OURS, GRAPH_NAME + "+steps"]])],
        lambda _: [Enqueue([GRAPH])],
        lambda run: [Wait(*run, 1, 1, children=[Child("a", GRAPH)])],
        lambda _: [SCHEDULE, schedules.TriggerSchedule("s", NEW)],
        lambda _: [
            schedules.DeclareRelease("mail.app", [SCHEDULE], modules=["mail"]),
            schedules.TriggerSchedule("s"),
        ],
    ],
)
def test_a_graph_carries_the_pattern_of_its_submitter(filled, make):
    for command in make(run_of(filled)):
        assert code(filled.ask(command)) is None
    (graph,) = [one for one in filled.everything().tasks if one.name.startswith(GRAPH_NAME)]
    assert graph.headers[SCOPE_HEADER] == "mail.*"


def outcomes_of_children(node, submitter, name, *terms):
    """How children with these terms fare if a key for all queues runs their parent."""
    keys = [key_of("admin", "root"), key_of("producer", "mail", "mail.*")]
    place = node(Access(enabled=True, keys=[*keys, key_of("producer", "sms", "sms.*")]))
    root = place.peer("root")
    for limit in ("shared", "mail.api", "sms.api"):
        assert code(place.ask(root, PutLimit(limit, concurrency=1))) is None
    place.ask(place.peer(submitter), commands.SubmitTask(NEW, OURS, name))
    (run,) = place.ask(root, claim(1, OURS, wait_ms=0)).tasks
    children = [Child(str(at), NewTask(None, OURS, terms=one)) for at, one in enumerate(terms)]
    assert code(place.ask(root, Wait(NEW, run.token, 1, 1, children=children))) is None
    return [step.error_type for step in place.ask(root, ReadSteps(NEW)).steps]


@pytest.mark.parametrize("node", [Alone, Behind])
@pytest.mark.parametrize(
    ("submitter", "name", "last"),
    [("mail", GRAPH_NAME, "PERMISSION_DENIED"), ("root", GRAPH_NAME, ""), ("mail", "order", "")],
)
def test_a_graph_names_only_the_limits_that_its_submitter_may(node, submitter, name, last):
    terms = [{"limits": one} for one in ("shared", "mail.api", "shared,sms.api")]
    assert outcomes_of_children(node, submitter, name, *terms) == ["", "", last]


@pytest.mark.parametrize("node", [Alone, Behind])
def test_a_webhook_that_is_not_allowed_fails_only_its_child(node):
    terms = {"notify": "http://receiver.test/"}, {}
    assert outcomes_of_children(node, "root", "order", *terms) == ["INVALID_REQUEST", ""]


def test_a_graph_needs_room_for_that_header(filled):
    headers = {str(number): "" for number in range(32)}
    refusal = filled.ask(Enqueue([GRAPH._replace(headers=headers)]))
    assert refusal.message == "headers: a graph of a limited key may have 31 at most"


def test_a_full_disk_lets_workflows_end():
    filled = Filled(Alone())
    run = run_of(filled)
    filled.node.rig.replica.growth_refused = lambda: refuse(ErrorCode.DISK_FULL, "full")
    for command in (
        PutSteps(*run, [StepResult("a", value=bytes(5_000))]),
        Wait(*run, 1, 1, children=[Child("a", GRAPH)]),
        Signal(run[0], "go", "1"),
    ):
        assert code(filled.ask(command)) == "DISK_FULL"
    assert code(filled.ask(PutSteps(*run, [StepResult("a", value=b"small")]))) is None
    assert code(filled.ask(Wait(*run, 0, 1))) is None
