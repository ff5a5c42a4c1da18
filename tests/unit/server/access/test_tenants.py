"""A limited key cannot take the ids or limits of others, nor count their tasks."""

from typing import Any

import pytest

from cluster.server.access.access import Access
from cluster.server.access.cursors import Cursors
from cluster.server.access.tenants import Tenants
from taskq import commands
from taskq.messages.flow import Enqueue, ListLimits, NewTask, PauseRun, PutLimit
from taskq.messages.keyed_ids import keyed_id
from taskq.messages.schedules import PutSchedule, TriggerSchedule
from taskq.messages.steps import GRAPH_NAME, PutSteps
from tests.unit.server.access.test_scope import Alone, Behind, key_of
from tests.unit.server.rig import claim, submit, task_id

KEYS = [key_of("admin", "root"), key_of("admin", "mail", "mail.*")]
RESERVED = keyed_id("shop", task_id(1))


def batch(shape: Any, *tasks: Any) -> Any:
    return shape([list(task) for task in tasks])


@pytest.mark.parametrize("node", [Alone, Behind])
def test_a_keyed_id_cannot_be_given(node: Any) -> None:
    place = node(Access(enabled=True, keys=KEYS))
    peer, task = place.peer("mail"), commands.SubmitTask(RESERVED, "mail.x")
    for command in (
        task,
        batch(commands.SubmitTasks, task),
        batch(Enqueue, NewTask(RESERVED, "mail.x")),
        TriggerSchedule("mine", RESERVED),
    ):
        assert place.ask(peer, command).code == "PERMISSION_DENIED"
    assert place.ask(place.peer("root"), task).task_id == RESERVED


@pytest.mark.parametrize(
    ("limit", "is_allowed"), [("shared", True), ("mail.api", True), ("billing.bank", False)]
)
def test_the_limits_that_a_task_may_name(limit: str, is_allowed: bool) -> None:
    tenants, terms = Tenants(["mail.out", "mail.*", "billing.*"]), {"limits": f"a,{limit}"}
    for command in (
        batch(Enqueue, NewTask(None, "mail.out", terms=terms)),
        PutSchedule("s", "mail.out", every_ms=1000, terms=terms),
    ):
        assert (tenants.refusal_of(command, "mail.out") is None) == is_allowed
    tenants.renew(["mail.*"])
    assert tenants.refusal_of(command, "mail.out") is None


def limited(queue: str, limit: str) -> NewTask:
    return NewTask(task_id(7), queue, terms={"limits": limit})


@pytest.mark.parametrize("role", ["viewer", "producer", "worker", "admin"])
def test_a_wider_key_opens_no_limit_to_others(role: str) -> None:
    keys = [key_of("admin", one, f"t.{one}.*") for one in "ab"]
    place = Alone(Access(enabled=True, keys=[*keys, key_of(role, "wide", "t.*")]))
    place.ask(place.peer("b"), PutLimit("t.b.api"))
    command = batch(Enqueue, limited("t.a.jobs", "t.b.api"))
    assert place.ask(place.peer("a"), command).code == "PERMISSION_DENIED"
    if role == "producer":
        assert place.ask(place.peer("wide"), command).answers[0][0]


def test_a_viewer_takes_no_shared_limit() -> None:
    place = Alone(Access(enabled=True, keys=[*KEYS, key_of("viewer", "support", "open*")]))
    place.ask(place.peer("root"), PutLimit("openai"))
    assert place.ask(place.peer("mail"), batch(Enqueue, limited("mail.x", "openai"))).answers[0][0]


@pytest.mark.parametrize("node", [Alone, Behind])
@pytest.mark.parametrize(("submitter", "is_allowed"), [("mail", True), ("a", False)])
def test_a_graph_has_the_limits_of_its_submitter(
    node: Any, submitter: str, is_allowed: bool
) -> None:
    keys = [key_of("admin", one, f"mail.{one}*") for one in "ab"]
    place = node(Access(enabled=True, keys=[*KEYS, *keys]))
    root = place.peer("root")
    place.ask(root, PutLimit("mail.b"))
    place.ask(place.peer(submitter), commands.SubmitTask(task_id(1), "mail.a", GRAPH_NAME))
    (run,) = place.ask(root, claim(1, "mail.a", wait_ms=0)).tasks
    children: Any = [["part", list(limited("mail.a", "mail.b"))]]
    place.ask(root, PutSteps(run.task_id, run.token, children=children))
    assert place.ask(root, ListLimits()).limits[0].waiting == is_allowed


@pytest.mark.parametrize("node", [Alone, Behind])
@pytest.mark.parametrize(
    ("named", "paused", "closes"),
    [
        ("shared", "shared", True),
        ("mail.api", "mail.api", True),
        ("mail.api", "shared", False),
        ("sms.api", "sms.api", False),
    ],
)
def test_the_limits_that_a_run_may_close(node: Any, named: str, paused: str, closes: bool) -> None:
    keys = [key_of("worker", "out", "mail.out"), key_of("producer", "sms", "sms.*")]
    place = node(Access(enabled=True, keys=[*KEYS, *keys]))
    root, worker = place.peer("root"), place.peer("out")
    for command in (PutLimit(named), PutLimit(paused), batch(Enqueue, limited("mail.out", named))):
        place.ask(root, command)
    (run,) = place.ask(worker, claim(1, "mail.out", wait_ms=0)).tasks
    place.ask(worker, PauseRun(run.task_id, run.token, paused, 600_000))
    assert any(one.holding for one in place.ask(root, ListLimits()).limits) == closes


def test_failures_of_others_are_not_counted() -> None:
    place = Alone(Access(enabled=True, keys=KEYS))
    root, peer = place.peer("root"), place.peer("mail")
    for number, queue in enumerate(("sms", "mail.x", "sms"), 1):
        place.ask(root, submit(number, queue, max_retries=0))
        (task,) = place.ask(root, claim(number, queue, wait_ms=0)).tasks
        place.ask(root, commands.TaskResult(task.task_id, task.token, ok=False))
    for asker, count in ((root, 3), (peer, 1)):
        after = place.ask(asker, commands.ListFailures()).after
        assert place.ask(asker, commands.ListFailures(after=after)).seen == count


def test_a_long_cursor_is_sealed_whole() -> None:
    cursors, place = Cursors(["a"]), bytes(100)
    assert bytes(8) not in cursors.seal(place)
    assert cursors.open(cursors.seal(place)) == place


@pytest.mark.parametrize("node", [Alone, Behind])
@pytest.mark.parametrize(("role", "passes"), [("producer", False), ("admin", True)])
def test_only_a_key_that_runs_tasks_passes_a_cap(node: Any, role: str, passes: bool) -> None:
    place = node(Access(enabled=True, keys=[KEYS[0], key_of(role, "mail", "mail.*")]))
    place.ask(place.peer("root"), commands.PutQueue("mail.x", max_waiting=1))
    tasks = [NewTask(None, "mail.x", terms={"past_caps": "1"}) for _ in range(2)]
    reply = place.ask(place.peer("mail"), batch(Enqueue, *tasks))
    assert [is_ok for is_ok, _ in reply.answers] == [True, passes]
