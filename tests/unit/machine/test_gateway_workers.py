"""The workers that gateways register: for themselves, and for scripts that claim by REST."""

import pytest

from taskq import commands
from taskq.limits import GATEWAY_WORKER_MARK, SCRIPT_INTERVAL_MS
from taskq.results import TaskState
from tests.unit.machine.flow.twins import WORKER, Twins

SCRIPT = commands.RegisterWorker(b"s" * 16, "rest@n1", 1, SCRIPT_INTERVAL_MS)


def listed(twins, limit=10):
    ids, after = [], None
    while True:
        page = twins.machine.ask(commands.ListWorkers(after, limit))
        ids += [one.worker_id for one in page.workers]
        if (after := page.after) is None:
            return ids


@pytest.mark.parametrize("limit", [1, 2, 10])
def test_the_parts_of_gateways_are_neither_counted_nor_listed(limit):
    twins = Twins()
    for number in range(3):
        twins.do(commands.RegisterWorker(GATEWAY_WORKER_MARK + number.to_bytes(8), "webhooks@n"))
    twins.do(commands.RegisterWorker(b"a" * 16, "webhooks@a-host-of-a-user"))
    assert listed(twins, limit) == [b"a" * 16, WORKER]
    assert twins.machine.ask(commands.GetStats()).workers == 2


def test_nobody_waits_to_hear_from_the_part_of_a_gateway():
    twins = Twins()
    twins.do(commands.RegisterWorker(GATEWAY_WORKER_MARK + bytes(8)))
    twins.machine.note_claim(WORKER, ["other"])
    (cause,) = twins.machine.ask(commands.ExplainTasks([twins.submit().task_id])).causes
    assert (cause.code, cause.unheard) == ("no_worker", False)


def test_a_script_lives_as_long_as_its_lease_and_is_soon_forgotten():
    twins = Twins()
    task_id = twins.submit().task_id
    twins.do(SCRIPT)
    (run,) = twins.do(commands.ClaimTask(SCRIPT.worker_id, 1, 1, ["q"], lease_ms=600_000)).tasks
    for _ in range(10):
        twins.wait(40_000)
    assert twins.status(task_id).state == TaskState.LEASED
    twins.complete(run)
    twins.wait(30_000)
    assert listed(twins) == [WORKER]
    assert twins.machine.recall_worker(SCRIPT.worker_id) == [SCRIPT]


def test_at_level_2_a_script_stays_as_older_nodes_expect():
    twins = Twins(level=2)
    twins.do(SCRIPT)
    twins.wait(SCRIPT_INTERVAL_MS)
    assert SCRIPT.worker_id in listed(twins)
