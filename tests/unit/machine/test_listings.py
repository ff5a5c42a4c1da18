"""Listings that read only their own part of the state still give all of that part."""

import random
from fnmatch import fnmatchcase

import pytest

from cluster.server.access.scope import Scope
from taskq import commands as c
from taskq.machine.machine import Machine
from taskq.machine.reads import queries
from taskq.machine.records.view import MemoryView
from taskq.messages.schedules import DeleteSchedule, ListSchedules, PutSchedule
from taskq.results import TaskState
from tests.unit.machine.maps.test_maps import Rig
from tests.unit.machine.test_bounds import apply

QUEUES = ["a", "shop", "shop-x", "shop.a", "shop.b", "shop.ba", "shopz", "z.a"]
PATTERNS = ["shop", "shop*", "shop.*", "shop.?", "*.a", "[az]*", "none*"]


def everything(machine, question, scope=None):
    found = []
    while True:
        page = machine.ask(question, scope)
        found += page[0]
        if page.after is None:
            return found
        question = question._replace(after=page.after)


@pytest.mark.parametrize("pattern", PATTERNS)
def test_a_limited_key_gets_its_queues_schedules_and_workers(pattern):
    rig, scope, chance = Rig(), Scope(pattern), random.Random(1)
    rig.do(*map(c.CreateQueue, [*reversed(QUEUES), "shop.gone"]), c.DeleteQueue("shop.gone"))
    queue_of = {}
    for name in chance.choices("abcdefghijklmnop", k=40):
        queue_of[name] = chance.choice(QUEUES)
        rig.do(PutSchedule(name, queue_of[name], every_ms=60_000))
    rig.do(DeleteSchedule(queue_of.popitem()[0]))
    own = [scope.known_as(chance.randbytes(16)) for _ in range(4)]
    rig.do(*map(c.RegisterWorker, [*own, bytes(16), b"\xff" * 16]), c.DeregisterWorker(own.pop()))
    queues = [name for name in QUEUES if fnmatchcase(name, pattern)]
    for machine in (rig.machine, Machine(rig.view)):

        def listed(question, machine=machine):
            return [one[0] for one in everything(machine, question, scope)]

        assert listed(c.ListQueues(limit=2)) == queues
        assert listed(c.ListWorkers(limit=2)) == sorted(own)
        assert listed(ListSchedules(limit=2)) == sorted(
            n for n in queue_of if queue_of[n] in queues
        )
        stats = machine.ask(c.GetStats(), scope)
        assert (stats.queues, stats.workers) == (len(queues), len(own))
        for queue in QUEUES:
            found = [one.name for one in everything(machine, ListSchedules(queue, limit=1))]
            assert found == sorted(name for name in queue_of if queue_of[name] == queue)


def test_ready_and_running_tasks_are_listed_in_pieces_while_leases_come_and_go(monkeypatch):
    monkeypatch.setattr(queries, "LIST_SCAN_MAX", 1)
    machine, chance, running = Machine(MemoryView()), random.Random(1), {}
    apply(machine, c.RaiseLevel(2), c.Configure({"max_batch_claim": 100}))
    ready = {chance.randbytes(16) for _ in range(120)}
    apply(machine, *[c.SubmitTask(one, "q") for one in sorted(ready, key=lambda one: one[::-1])])
    for number in range(1, 6):
        (claimed,) = apply(machine, c.ClaimTask(b"w" * 16, number, number, ["q"], 22))
        running |= {task[0]: task[1] for task in claimed.tasks}
        ready -= running.keys()
        apply(machine, *[c.Ack(*running.popitem()) for _ in range(5)])
        for state, ids in ((TaskState.READY, ready), (TaskState.LEASED, running)):
            for newest in (False, True):
                question = c.ListTasks(None, state.value, newest=newest)
                found = [task.task_id for task in everything(machine, question)]
                assert found == sorted(ids, reverse=newest)
