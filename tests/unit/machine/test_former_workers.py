"""Attempts name their workers, also after these have gone."""

import pytest

from cluster.server.access.scope import Scope
from taskq import commands
from taskq.machine.live import former_workers
from taskq.machine.records import keys
from taskq.messages.schedules import DeclareRelease
from tests.unit.machine.actions.desk import Desk
from tests.unit.machine.flow.twins import WORKER


def named(desk, task_id, scope=None):
    (run,) = desk.machine.ask(commands.QueryStatus(task_id), scope).attempts
    return run.worker_name, run.release


@pytest.mark.parametrize("state", ["dead", "completed", "leased"])
def test_through_the_death_return_and_exit_of_a_worker(state):
    desk = Desk()
    task_id = desk.one_in(state)  # a worker's first claim may overtake its declaration
    desk.do(DeclareRelease("shop", [], "42", worker_id=WORKER))
    desk.now += 3 * 3_600_000
    for command in (
        commands.Advance(),
        commands.RegisterWorker(WORKER, "w"),
        commands.DeregisterWorker(WORKER),
    ):
        desk.do(command)
        assert named(desk, task_id) == ("w", "42")
    assert named(desk, task_id, Scope("q*")) == ("", "")


@pytest.mark.parametrize(("level", "wanted"), [(3, ("", "")), (4, ("w", "abababab"))])
def test_the_last_ones_are_kept_from_level_4_on(monkeypatch, level, wanted):
    monkeypatch.setattr(former_workers, "COUNT_MAX", 3)
    desk = Desk(level=level)
    task_id = desk.one_in("dead")
    desk.do(DeclareRelease("shop", [], fingerprint=b"\xab" * 32, worker_id=WORKER))
    desk.do(commands.DeregisterWorker(WORKER))
    for number in range(6):
        assert named(desk, task_id) == (wanted if number < 3 else ("", ""))
        other = number.to_bytes(16)
        desk.do(commands.RegisterWorker(other, "other"), commands.DeregisterWorker(other))
    assert len(desk.view.scan(keys.FORMER_WORKER, None, 99)) == (7 if level == 4 else 0)
