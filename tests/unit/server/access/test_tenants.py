"""A limited key cannot take the ids or limits of others, nor count their tasks."""

from __future__ import annotations

from typing import Any

import pytest

from cluster.server.access.access import Access
from cluster.server.access.cursors import Cursors
from cluster.server.access.tenants import Tenants
from taskq import commands
from taskq.keyed_ids import keyed_id
from taskq.messages.flow import Enqueue, NewTask
from taskq.messages.schedules import PutSchedule, TriggerSchedule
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
        assert (tenants.refusal_of(command) is None) == is_allowed
    tenants.renew(["mail.*"])
    assert tenants.refusal_of(command) is None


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
