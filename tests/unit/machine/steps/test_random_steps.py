"""Commands at random, also such as no worker would send. All nodes stay whole and alike."""

import random

import pytest

from taskq import commands as c
from taskq.machine.records.entry import encode_entry
from taskq.machine.steps import memory
from taskq.machine.steps.answers import find_answer, open_ask
from taskq.machine.steps.memory import Workflows
from taskq.machine.steps.records import KNOWN, signal_read_by
from taskq.machine.steps.signals import awaits_redrive, is_unread
from taskq.machine.steps.waking import is_backing_off, is_reached
from taskq.machine.store.task import COMPLETED, DEAD, SUSPENDED
from taskq.messages import flow, mailbox, output, steps
from taskq.messages.actions import ActOnIds
from taskq.results import Claimed
from tests.unit.machine.flow.twins import WALL, WORKER
from tests.unit.machine.held_back import HeldBack
from tests.unit.machine.steps.runs import Runs
from tests.unit.machine.whole import tasks_of

pytestmark = pytest.mark.pure

NAMES = ["a", "a/1", "a/2", "b", "c", "d", "e", "f", "g"]
VALUES = [b"1", *[b'{"signal": "go/%d"}' % key for key in (1, 2, 3)]]
TERMS = [
    *[{}] * 4,
    {"unique": "k"},
    {"unique": "k", "on_conflict": "replace"},
    {"unique": "k", "debounce_ms": 2},
    {"lane": "l", "lane_concurrency": 1},
    {"limits": "one"},
    {"keep_args": 1, "notify": "http://receiver.test/"},
    {"ttl_ms": 30, "delay_ms": 3},
    {"total_timeout_ms": 20, "keep_args": 1},
    {"total_timeout_ms": 500, "ttl_ms": 500},
    {"total_timeout_ms": 20, "unique": "k", "debounce_ms": 2},
]


class Lives(Runs):
    """Nodes that hold their writes back get the same entries."""

    def __init__(self, seed):
        self.others, self.chance = HeldBack(), random.Random(seed)
        self.ids, self.runs, self.results = [bytes(16)], [(bytes(16), 0)], {}
        super().__init__(restart_every=3)
        self.do(flow.PutLimit("one", concurrency=2))

    def do(self, *many):
        super().do(*many)
        entry = encode_entry(self.now, WALL + self.now, many, self.level)
        replies = [self.machine.reply(one) for one in self.applied.results]
        self.others.follow(entry, replies, self.view.values)
        self.runs += [run[:2] for one in replies if type(one) is Claimed for run in one.tasks]
        self.runs = [run for run in self.runs[:-1] if self.machine.is_valid(run[1])] + self.runs[
            -1:
        ]

    def new_task(self):
        pick = self.chance.choice
        task = self.new(pick([b"", bytes(1_500)]), pick("qr"), backoff_ms=2, **pick(TERMS))
        headers = pick([{}, {}, {steps.SHIELDED_HEADER: "1"}])
        task = task._replace(max_retries=pick([0, 1]), headers=headers)
        if self.chance.random() < 0.05:
            return task._replace(id=pick(self.ids))
        self.ids.append(task.id)
        return task

    def some_steps(self):
        pick, count = self.chance.choice, lambda: range(self.chance.choice([0, 0, 1, 3]))
        kinds = ["step", "wait", "first", "cancel_point"]
        return {
            "results": [
                steps.StepResult(pick(NAMES), pick(kinds), pick(VALUES), timer=pick(NAMES))
                for _ in count()
            ],
            "children": [steps.Child(pick(NAMES), self.new_task()) for _ in count()],
            "timers": [
                steps.Timer(pick(NAMES), *pick([(5,), (500,), (0, WALL + self.now + 9)]))
                for _ in count()
            ],
        }

    def some_backoff(self):
        pick, wanted = self.chance.choice, self.some_steps()
        wanted["timers"].append(steps.Timer(until := pick(NAMES), pick([5, 500])))
        for error in pick([[""], ["no"], ["no", "never"]]):
            wanted["results"].append(steps.StepResult(pick(NAMES), "backoff", error=error))
        return wanted | {"until": until, "pause_ms": pick([0, 0, 4])}

    def talk(self, run, task_id):
        """A command of those by which programs talk to a workflow."""
        pick, number = self.chance.choice, self.chance.randrange
        new = self.new_task()
        new = new._replace(terms=new.terms | {"unique": "k"})
        to = pick(
            [{"start": new}, {"start": new}, {"task_id": task_id}, {"queue": "q", "unique": "k"}]
        )
        signal, timer = ("go", str(number(40))), steps.Timer(pick(NAMES), pick([0, 5, 5_000]))
        found = getattr(self.machine.ask(steps.ReadSteps(run[0])), "steps", [])
        results = [steps.StepResult("go/(closed)", "(close)", b"%d/go" % number(12))]
        for one in [one for one in found if one.kind == "signal"][:1]:
            value = b'{"signal": "%s"}' % one.name.encode()
            results.append(steps.StepResult(f"read {one.number}", "wait", value))
            results.append(steps.StepResult(steps.answer_name("go", one.number), "answer", b"1"))
        value = output.NewValue(pick("ab"), pick(VALUES), [number(3)])
        return pick(
            [
                *[mailbox.Deliver(*signal, **to, ask=pick([True, False]))] * 2,
                mailbox.DeliverFromRun(*run, *signal, **to, ask=timer),
                *[steps.PutSteps(*run, [one for one in results if number(3)])] * 2,
                output.WriteValues([output.ValueWrite(*run, 1 + number(2), values=[value])]),
            ]
        )

    def command(self):
        pick, number = self.chance.choice, self.chance.randrange
        task_id, run = pick(self.ids[-25:]), pick(self.runs)
        self.numbers += 1
        claim = c.ClaimTask(WORKER, self.numbers, self.numbers, ["q", "r"], 2, 0, 1_000)
        settings = {"retention_ms": pick([0, 99]), "dedup_window_ms": pick([0, 99])}
        makers = [
            *[lambda: claim] * 4,
            *[lambda: self.talk(run, task_id)] * 10,
            *[lambda: flow.Enqueue([self.new_task()])] * 2,
            *[lambda: steps.PutSteps(*run, **self.some_steps(), drops=[pick(NAMES)])] * 3,
            *[lambda: steps.Wait(*run, number(3), 1 + number(4), **self.some_steps())] * 3,
            lambda: steps.Wait(*run, 0, 1 + number(3), pick([True, False]), pause_ms=pick([0, 4])),
            lambda: steps.Wait(*run, number(3), 1 + number(4), **self.some_backoff()),
            lambda: steps.Signal(task_id, "go", pick("123")),
            lambda: steps.Signal(run[0], "go", pick("123")),
            lambda: steps.Restart(*run, pick([b"", bytes(2_000)]), [number(9), number(9)]),
            lambda: steps.RedriveFrom(task_id, pick(["", *NAMES[:4]])),
            lambda: steps.RedriveKeepingKeys(task_id, pick(["", *NAMES[:4]])),
            *[lambda: c.TaskResult(*run, number(3) == 0, b"r", "no", pick([True, False]))] * 3,
            lambda: c.Nack(*run, pick([0, 5])),
            *[lambda: c.CancelTask(task_id, number(4) == 0)] * 2,
            lambda: ActOnIds(
                pick(["redrive", "delete", "run_now", "run_next"]), [task_id, pick(self.ids)]
            ),
            lambda: pick([c.PurgeQueue("q", 2), flow.BlockTasks("x"), flow.UnblockTasks("x")]),
            lambda: pick([c.Retain(3), c.Configure(settings)]),
            *[lambda: c.Advance(pick([2, 100]))] * 2,
        ]
        return pick(makers)()

    def check_reads(self, head):
        """Each mark is that of a stored wait which names its signal."""
        state = self.machine.state
        found = [step for _, step in state.memory(Workflows).steps_after(head, 0)]
        signals = [step.name for step in found if step.kind == "signal"]
        read = {name for name in signals if not is_unread(state, head, name)}
        assert len(read) == head.read_count
        assert read <= set(map(signal_read_by, found))

    def check(self):
        workflows, tasks = self.machine.state.memory(Workflows), tasks_of(self.view)
        unended = {(task.parent, task.id) for task in tasks if task.state < COMPLETED}
        for task in tasks:
            head = workflows.read_head(task.id)
            if task.steps & SUSPENDED:
                assert not is_reached(head)
                assert head.wanted_told or head.drop_from, "nothing would wake it"
                assert not task.line
            if head and head.reads == KNOWN:
                self.check_reads(head)
            if is_backing_off(task):
                assert head.wanted_told
                assert not is_reached(head)
            for position, step in workflows.steps_after(head, 0) if head else ():
                state = self.machine.state
                if not head.has_chore and any(open_ask(state, one) for one in step.askers):
                    wanted = "dead" if task.state == DEAD else ""
                    assert find_answer(state, task.id, step.name).outcome == wanted, "in vain"
                if head.drop_from or head.is_dropped(step):
                    continue
                if step.start:  # it may move, and come again
                    continue
                if step.outcome:
                    place = task.id, head.origin, head.generation, step.kind, step.name
                    result = position, step.outcome, step.value
                    assert self.results.setdefault(place, result) == result
                elif step.child_id and (task.id, step.child_id) not in unended:
                    assert awaits_redrive(state, state.tasks.load(step.child_id))


@pytest.mark.lengthy
@pytest.mark.parametrize(
    "seed", [0, 1, *[pytest.param(seed, marks=pytest.mark.thorough) for seed in range(2, 60)]]
)
def test_random_commands(seed, monkeypatch):
    monkeypatch.setattr(memory, "WORK_MAX", (3, 1_000)[seed % 2])
    monkeypatch.setattr(steps, "SIGNAL_KEY_COUNT_MAX", 1)
    lives = Lives(seed)
    for _ in range(250):
        lives.now += lives.chance.choice([0, 1, 1, 5, 5, 400])
        lives.do(*[lives.command() for _ in range(lives.chance.choice([1, 2, 6]))])
        lives.check()
    assert lives.stats().totals["suspensions"] > 5

    lives.configure(retention_ms=0, dead_retention_ms=0)
    lives.settle()
    while unended := [task.id for task in tasks_of(lives.view) if task.state < COMPLETED]:
        lives.do(*[c.CancelTask(task_id, force=True) for task_id in unended])
    lives.do(c.Retain())
    lives.settle()
    assert lives.step_keys() == []
