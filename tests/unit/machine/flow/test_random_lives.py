"""Random commands. Each claim is held against a plain reading of the rules over all tasks."""

import random

import pytest

from taskq import commands
from taskq.machine.flow.lines import memory
from taskq.machine.flow.lines.memory import Flow
from taskq.machine.store.task import LEASED, READY
from taskq.messages import flow
from taskq.messages.actions import Action, ActOnIds, InternalAction
from taskq.messages.needed import FindNeededTask
from taskq.messages.terms import NO_TERMS, limit_names
from tests.unit.machine.flow.twins import WORKER, Twins
from tests.unit.machine.test_never_raises import check_legal
from tests.unit.machine.whole import tasks_of

KEYS = [{}, {"unique_for_ms": 900}, {"on_conflict": "replace"}, {"debounce_ms": 200}]
# The starts that each allows in a period. Time moves so that no slot of a rate is cut by its end.
RATES, PERIOD_MS = {"1/400ms": 1, "2/400ms": 2}, 400


def ordered_in(task):
    terms = task.terms or NO_TERMS
    return terms.lane if terms.until_end and terms.lane_concurrency == 1 else ""


class Life:
    def __init__(self, seed, level):
        self.random = random.Random(seed)
        self.twins = Twins(restart_every=1 + seed % 7, level=level)
        self.limits, self.blocks, self.runs, self.ids = {}, set(), [], [bytes(16)]
        self.starts = []  # of tasks with a rate: time, queue, lane and rate
        self.first_runs = {}  # of open tasks with `until_end`, by id: token and entry of `starts`

    def pick(self, *values):
        return self.random.choice(values)

    def submit(self):
        pick = self.pick
        fields = {"queue": pick("q", "q", "r"), "name": pick("m", "n"), "priority": pick(1, 1, 2)}
        fields |= pick({}, {"lane": pick("a", "b"), "lane_concurrency": pick(0, 1, 2)})
        fields |= pick({}, {}, {"limits": pick("x", "y", "x,y")})
        fields |= pick({}, {}, {"unique": pick("k", "l"), **pick(*KEYS)})
        fields |= pick({}, {}, {}, {"delay_ms": 300}, {"ttl_ms": 700}, {"timeout_ms": 400})
        if self.twins.level > 2:
            fields |= pick({}, {"keep_args": 1})
            fields |= {"lane_rate": pick("", *RATES)} if "lane" in fields else {}
        if self.twins.level > 3 and fields.keys() & {"lane", "limits"} and pick(0, 1, 1):
            fields["until_end"] = 1
            if "unique" in fields:  # a debounce with other terms would take the slot away
                fields["unique"] = str(sorted(fields.items())) if "debounce_ms" in fields else "u"
        if self.twins.level > 5:
            fields |= pick({}, {}, {"total_timeout_ms": pick(300, 700)})
            fields |= pick({}, {"at_most_once": 1})
        tasks = [self.twins.new(b"x" * pick(1, 2_000), **fields) for _ in range(pick(1, 1, 4))]
        self.twins.do(flow.Enqueue(tasks, pick(True, False)))
        self.ids += [task.id for task in tasks]

    def may_start(self, task, running, ready):
        terms = task.terms or NO_TERMS
        if self.blocks & {(task.name, ""), ("", terms.lane), (task.name, terms.lane)}:
            return False
        if task.id in self.first_runs:
            return True
        earlier = [one for one in ready.values() if one.place[8:] < task.place[8:]]
        others = [(one.queue, one.terms or NO_TERMS) for one in running]
        in_lane = sum((queue, of.lane) == (task.queue, terms.lane) for queue, of in others)
        own = (task.queue, terms.lane, terms.lane_rate)
        started = sum(
            one[1:] == own and one[0] + PERIOD_MS >= self.twins.now for one in self.starts
        )
        return not (
            (ordered_in(task) and terms.lane in map(ordered_in, earlier))
            or 0 < terms.lane_concurrency <= in_lane
            or 0 < RATES.get(terms.lane_rate, 0) <= started
            or any(
                0 < self.limits.get(name, 0) <= sum(name in of.limits for _, of in others)
                for name in limit_names(terms.limits)
            )
        )

    def is_reserved(self):
        memory = self.twins.machine.state.memory(Flow)
        return bool(memory.reservations.at or memory.asking)

    def wait(self):
        if self.runs:
            awaited, run = self.pick(*self.ids[-10:]), self.pick(*self.runs)
            self.twins.do(flow.NoteWait(awaited, [run.token], self.pick(True, True, False)))

    def claim(self):
        twins, queue, count = self.twins, self.pick("q", "r"), self.pick(1, 3)
        tasks = tasks_of(twins.view)
        running = [one for one in tasks if one.state == LEASED or one.id in self.first_runs]
        ready = {one.id: one for one in tasks if one.state == READY and one.queue == queue}
        promised = twins.machine.ready_count(queue)
        was_reserved = self.is_reserved()
        runs = twins.claim(count, queue, 1_000)
        is_plain = not (was_reserved or self.is_reserved())  # else any free task may be next
        assert promised or not runs
        for run in runs:
            free = [one for one in ready.values() if self.may_start(one, running, ready)]
            task = ready.pop(run.task_id)
            assert task in free
            lane = (task.terms or NO_TERMS).lane
            first = min(o.place for o in free if (o.terms or NO_TERMS).lane == lane)
            best = max(one.priority for one in free)
            assert not is_plain or (task.priority, task.place) == (best, first)
            if task.id not in self.first_runs:
                running.append(task)
                self.note_start(task, run)
        if len(runs) < count:
            free = [one.id for one in ready.values() if self.may_start(one, running, ready)]
            assert all("is reserved" in twins.why(task_id, queue) for task_id in free)
            assert twins.machine.ready_count(queue) == 0
        keys = [(one.queue, one.terms.unique) for one in running if one.terms and one.terms.unique]
        assert len(keys) == len(set(keys))
        self.runs += runs

    def note_start(self, task, run):
        terms = task.terms or NO_TERMS
        start = (self.twins.now, task.queue, terms.lane, terms.lane_rate)
        if terms.until_end:
            self.first_runs[task.id] = run.token, start
        if terms.lane_rate:
            self.starts.append(start)

    def claim_needed(self):
        twins = self.twins
        queues = [self.pick("q", "r")]
        awaited = self.pick(*self.ids[-10:])
        tasks = tasks_of(twins.view)
        running = [task for task in tasks if task.state == LEASED or task.id in self.first_runs]
        ready = {task.id: task for task in tasks if task.state == READY and task.queue in queues}
        needed = twins.machine.ask(FindNeededTask([awaited], queues)).task_id
        if awaited in ready and self.may_start(ready[awaited], running, ready):
            assert needed or self.is_reserved()
        for run in twins.claim_by_id(needed or awaited, queues, 1_000):
            task = ready.pop(run.task_id)
            assert task.id == needed
            assert self.may_start(task, running, ready)
            if task.id not in self.first_runs:
                self.note_start(task, run)
            self.runs.append(run)

    def end(self):
        if self.runs:
            run = self.runs.pop(self.random.randrange(len(self.runs)))[:2]
            fail = commands.TaskResult(*run, False, None, "no", self.pick(True, False))
            release = commands.Nack(*run, self.pick(0, 100))
            reports = [commands.Ack(*run), fail, release]
            if self.twins.level > 5:
                reports.append(commands.RunAgain(*release[:3]))
            self.twins.do(self.pick(*reports))

    def give_back(self):
        runs = [run for run in self.runs if self.twins.machine.is_valid(run.token)]
        for run in [run for run in runs if run.task_id in self.first_runs][-1:]:
            token, start = self.first_runs[run.task_id]
            self.twins.do(flow.ReturnTasks(WORKER, [run.token]))
            if token == run.token:
                del self.first_runs[run.task_id]
                if start in self.starts:
                    self.starts.remove(start)

    def forget_ended(self):
        for task_id in self.twins.machine.state.ended:
            self.first_runs.pop(task_id, None)

    def operate(self):
        pick = self.pick
        cancel = commands.CancelTask(pick(*self.ids[-10:]), pick(True, False))
        purge, weigh = commands.PurgeQueue("q", 3), flow.WeighLane("a", pick(1, 5))
        self.twins.do(pick(cancel, purge, weigh, commands.RedriveDead(self.ids)))

    def act(self):
        ids = list(dict.fromkeys(self.random.choices(self.ids[-20:], k=5)))
        actions = [*Action, *InternalAction] if self.twins.level > 6 else list(Action)
        self.twins.do(*(ActOnIds(self.pick(*actions).value, ids) for _ in range(self.pick(1, 2))))

    def limit(self):
        name = self.pick("x", "y")
        most = self.limits[name] = self.pick(0, 1, 2, 3)
        self.twins.do(flow.PutLimit(name, 999, 500, most) if most else flow.DeleteLimit(name))

    def block(self):
        block = self.pick(("m", ""), ("", "a"), ("n", "b"))
        self.blocks ^= {block}
        self.twins.do((flow.BlockTasks if block in self.blocks else flow.UnblockTasks)(*block))

    def ask(self):
        tasks, queues = commands.ExplainTasks(self.ids[-20:]), commands.ExplainQueues(["q", "r"])
        for question in (tasks, queues, flow.ListLimits(), flow.ListLanes(), flow.ListBlocks()):
            check_legal(question, self.twins.machine.ask(question))


@pytest.mark.lengthy
@pytest.mark.parametrize(
    ("seed", "level"),
    [
        *enumerate([2, 2, 3, 3, 3, 3, 3]),
        *[pytest.param(seed, 4, marks=pytest.mark.slow) for seed in range(7, 12)],
        (12, 5),
        (13, 6),
        (14, 7),
    ],
)
def test_a_life(seed, level, monkeypatch):
    monkeypatch.setattr(memory, "FRONT_MAX", 2)
    life = Life(seed, level)
    twins = life.twins
    steps = [life.submit, life.claim, life.end] * 3 + [life.wait, life.act] * (level > 2)
    steps += [life.give_back] * (level > 3)
    steps += [life.claim_needed] * 3 * (level > 4)
    for _ in range(250):
        life.pick(*steps, life.operate, life.limit, life.block, life.ask)()
        life.forget_ended()
        twins.wait(life.pick(0, 0, 1, 150))
        life.forget_ended()
    twins.do(*(commands.CancelTask(one, True) for one in life.ids), flow.WeighLane("a"))
    twins.do(*map(flow.DeleteLimit, "xy"), *(flow.UnblockTasks(*one) for one in life.blocks))
    twins.wait(30_000)
    assert [key for key in twins.view.values if key[:1] in b"FJKr"] == [b"F"]
    left = twins.machine.state.memory(Flow)
    assert not any([left.limits, left.bands, left.lanes, left.lines, left.lines_of])
    assert not left.line_by_name
    assert not any([left.task_names, left.lane_names, left.idle, left.asking, left.waits.count])
    assert not any([left.lane_rates.held, left.rates_due.at])
