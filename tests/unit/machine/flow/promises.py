"""Runs random scenarios (`Life`), and checks them against a model of the promises to submitters.

A submit must either run with its own arguments and options, or join a task that will still do that
work. The model sees only replies and statuses.
"""

import random
from dataclasses import dataclass, field

from taskq import commands
from taskq.errors import Refusal
from taskq.machine.schedules.planner import Planner
from taskq.messages import flow, schedules
from taskq.results import TaskState
from tests.unit.machine.flow.twins import WALL, Twins

LIMITS = {"x": 1, "y": 2}
RATE_MS = 300  # from feature level 3 on, lane b has one start in this time
WAITING = (TaskState.SCHEDULED, TaskState.READY, TaskState.RETRYING)
CONFLICTS = [
    {},
    {"unique_for_ms": 900},
    {"on_conflict": "refuse"},
    {"on_conflict": "replace"},
    {"debounce_ms": 200},
    {"debounce_ms": 200, "debounce_max_ms": 500},
    {"debounce_ms": 50},
]


@dataclass(eq=False)
class Submit:
    """A submitted task, the time of its submission, and the cluster's answer."""

    task: flow.NewTask
    at: int
    answer: object = None

    def term(self, name):
        return self.task.terms.get(name, "")

    @property
    def date(self):
        task = self.task
        return task.run_at_wall_ms - WALL if task.run_at_wall_ms else self.at + task.delay_ms

    @property
    def limits(self):
        return set(filter(None, self.term("limits").split(",")))

    @property
    def replaces(self):
        return bool(self.term("debounce_ms")) or self.term("on_conflict") == "replace"


@dataclass(eq=False)
class Work:
    """A task that has not ended."""

    owner: Submit  # whose arguments it has
    absorbed: list = field(default_factory=list)  # submits whose arguments were replaced
    joiners: list = field(default_factory=list)
    failures: int = 0  # since it has these arguments
    is_cancelled: bool = False
    is_fatal: bool = False
    keeps_slot: bool = False  # see `slot_promises.py`
    replaced_by: list = field(default_factory=list)


class Life:
    """A random scenario. `seen` collects the situations that it has met."""

    def __init__(self, seed, level):
        self.random = random.Random(seed)
        self.twins = Twins(restart_every=7 + seed % 11, level=level)
        self.twins.do(commands.Configure({"dedup_window_ms": 400}))
        self.twins.do(*(flow.PutLimit(name, concurrency=most) for name, most in LIMITS.items()))
        self.planner = Planner()
        self.submits = []
        self.works = {}
        self.dead = {}
        self.runs = {}
        self.blocks = set()
        self.closed = set()
        self.seen = set()
        self.rate_used_until = -1
        terms = self.pick({}, {"on_conflict": "refuse"}) | {"unique": "s"}
        self.timed = flow.NewTask(None, "q", "m", b"timed", terms=terms)
        put = schedules.PutSchedule("s", "q", "m", "", 500, overlap="cancel", payload=b"timed")
        self.twins.do(put._replace(terms=terms))

    def pick(self, *values):
        return self.random.choice(values)

    def deeds(self):
        """Returns the actions to choose from. Frequent ones are listed several times."""
        often = [self.submit] * 5 + [self.claim, self.end] * 3
        return [*often, self.cancel, self.redrive, self.hold, self.repeat]

    def live(self, step_count):
        for _ in range(step_count):
            self.pick(*self.deeds())()
            self.settle()
            self.pass_time(self.pick(0, 0, 10, 120))
        self.drain()

    def pass_time(self, ms):
        twins = self.twins
        twins.now += ms
        twins.do(commands.Advance(), commands.Retain())
        self.settle()
        fire = self.planner.plan(twins.machine.state, WALL + twins.now)
        if fire is not None:
            self.fire(fire)

    # --- submits ----------------------------------------------------------------------------------

    def draw(self):
        """Returns a random `Submit`, which is not sent yet."""
        pick = self.pick
        twins = self.twins
        conflict = pick(*CONFLICTS)
        fields = {"name": pick("m", "m", "m", "n"), "priority": pick(1, 1, 2), **conflict}
        fields |= {"unique": pick(*"kkkklls"), "max_retries": pick(0, 1, 2)}
        fields |= pick({}, {}, {"lane": pick("a", "b"), "lane_concurrency": pick(0, 1)})
        fields |= pick({}, {}, {"limits": pick("x", "y", "x,y")})
        fields |= pick({}, {}, {"ttl_ms": pick(100, 700)}) | {"backoff_ms": pick(10, 5_000)}
        if fields.get("lane") == "b" and twins.level >= 3:
            fields["lane_rate"] = f"1/{RATE_MS}ms"
        if twins.level >= 6:
            fields |= pick({}, {}, {}, {"total_timeout_ms": pick(100, 700)})
        if "debounce_ms" not in conflict:
            fields |= pick({}, {}, {"delay_ms": 600}, {"run_at_wall_ms": WALL + twins.now + 900})
        task = twins.new(**fields)
        return Submit(task._replace(payload=task.id * pick(1, 100)), twins.now)

    def submit(self):
        submit = self.draw()
        twins = self.twins
        parent = self.pick(None, None, *self.runs)
        if parent is not None and twins.level >= 3:
            submit.task.terms["submitted_by"] = str(self.runs[parent].token)
        others = self.of_key(submit)
        submit.answer = twins.send(submit.task)
        if isinstance(submit.answer, Refusal):
            assert submit.term("on_conflict") == "refuse" or (self.blocks and len(others) == 2)
            self.seen.add("refused")
            return
        self.submits.append(submit)
        if submit.answer.joined:
            assert submit.answer.task_id != parent, "it joined the submitter"
            self.joined(submit, submit.answer.task_id)
        else:
            self.made(submit, others)

    def of_key(self, submit):
        """Returns the open tasks that have the same unique key as a submit."""
        key = submit.term("unique")
        return {
            work_id: work
            for work_id, work in self.works.items()
            if work.owner.term("unique") == key
        }

    def made(self, submit, others):
        work = self.works[submit.task.id] = Work(submit)
        for task_id, other in others.items():
            self.seen.add("successor" if task_id in self.runs else "displaced")
            if submit.replaces and task_id in self.runs:
                other.replaced_by.append(submit.task.id)
            is_gone = self.twins.status(task_id).state == TaskState.CANCELLED
            if is_gone and submit.term("debounce_ms"):
                work.absorbed += [other.owner, *other.absorbed]

    def joined(self, submit, task_id):
        view = self.twins.status(task_id)
        work = self.works.get(task_id)
        if work is None:
            first = next(
                submitted for submitted in self.submits if submitted.answer == (task_id, False)
            )
            assert view.state == TaskState.COMPLETED
            assert first.term("unique_for_ms")
            return
        assert not work.is_cancelled, "it joined a task that is being cancelled"
        if not submit.term("debounce_ms"):
            self.seen.add("joined")
            work.joiners.append(submit)
            return
        self.seen.add(f"debounced {TaskState(view.state).name}")
        assert view.state in WAITING
        work.absorbed.append(work.owner)
        work.owner = submit
        work.joiners = []
        work.failures = 0
        latest = max(self.twins.now + 200, *[submitted.date for submitted in work.absorbed])
        assert view.due_wall_ms - WALL <= latest, "it inherited a backoff"

    def fire(self, fire):
        before = self.twins.machine.ask(schedules.GetSchedule("s"))
        previous = before.recent[0].task_id if before.recent else None
        submit = Submit(self.timed, self.twins.now)
        others = self.of_key(submit)
        self.twins.do(fire)
        after = self.twins.machine.ask(schedules.GetSchedule("s"))
        if after.runs + after.skipped > before.runs + before.skipped and previous in others:
            others[previous].is_cancelled = True
            self.seen.add("overlap")
        if after.runs > before.runs:
            submit.task = self.timed._replace(id=after.recent[0].task_id)
            self.made(submit, others)
        elif after.skipped > before.skipped and others:
            assert not all(work.is_cancelled for work in others.values()), "a due time is lost"
        self.settle()

    def repeat(self):
        if self.submits:
            submit = self.pick(*self.submits)
            assert self.twins.send(submit.task) == submit.answer, "a repeat made a task"

    # --- runs -------------------------------------------------------------------------------------

    def claim(self):
        for run in self.twins.claim(2):
            work = self.works[run.task_id]
            owner = work.owner
            now = self.twins.now
            assert (run.payload, run.priority) == (owner.task.payload, owner.task.priority)
            assert self.runs.keys().isdisjoint(self.of_key(owner)), "two runs of a key"
            assert not any(work_id in self.works for work_id in work.replaced_by), "it was replaced"
            blocks = {(owner.task.name, ""), ("", owner.term("lane"))}
            assert not self.blocks & blocks, "it passed a block"
            assert owner.term("lane") in ("", run.headers.get("taskq-lane"))
            if (
                run.headers.get("taskq-lane") == "b"
                and self.twins.level >= 3
                and not work.keeps_slot
            ):
                assert self.rate_used_until < now, "it passed a rate"
                self.rate_used_until = now + RATE_MS
            for submit in (owner, *work.absorbed):
                assert submit.date <= now, "it passed a date"
                assert not submit.limits & self.closed, "it passed a closed limit"
                assert submit.limits <= set(run.headers.get("taskq-limits", "").split(","))
            work.absorbed = []
            work.joiners = []
            self.starts(work)
            self.runs[run.task_id] = run
        for name, most in LIMITS.items():
            assert sum(name in self.works[work_id].owner.limits for work_id in self.runs) <= most

    def starts(self, work):
        """Lets a subclass check a run that begins. The run is not in `runs` yet."""

    def end(self):
        if not self.runs:
            return
        run = self.runs.pop(self.pick(*self.runs))
        work = self.works[run.task_id]
        ids = run[:2]
        fail = commands.TaskResult(*ids, False, None, "no", True)
        fatal = commands.TaskResult(*ids, False, None, "no", False)
        outcome = self.pick(commands.Ack(*ids), fail, fail, fatal, commands.Nack(*ids, 30))
        work.failures += outcome is fail
        work.is_fatal = outcome is fatal
        self.twins.do(outcome)

    def settle(self):
        """Removes ended tasks from the model, and asserts that each had a reason to end."""
        for task_id, work in list(self.works.items()):
            view = self.twins.status(task_id)
            if view.reason.startswith("total_timeout"):
                limit_ms = int(work.owner.term("total_timeout_ms"))
                assert self.twins.now >= work.owner.date + limit_ms, "it inherited a total timeout"
                work.is_cancelled = True
            if view.state in WAITING or view.state == TaskState.LEASED:
                continue
            del self.works[task_id]
            self.runs.pop(task_id, None)
            self.seen.add(TaskState(view.state).name)
            if view.state == TaskState.EXPIRED:
                for submit in (work.owner, *work.joiners):
                    assert submit.task.ttl_ms, "it inherited a TTL"
                    assert self.twins.now >= submit.date + submit.task.ttl_ms, "it inherited a TTL"
            elif view.state == TaskState.DEAD:
                has_no_retry = work.is_fatal or work.failures > work.owner.task.max_retries
                assert has_no_retry or view.reason.startswith("total_timeout"), "no retries"
                self.dead[task_id] = work
            elif view.state == TaskState.CANCELLED and not work.is_cancelled:
                later = self.submits[::-1]
                last = next(
                    submit for submit in later if submit.replaces and self.same_key(submit, work)
                )
                assert last.at >= work.owner.at, "it was cancelled for nothing"
                assert view.reason.startswith("replaced by")

    def same_key(self, submit, work):
        return submit.term("unique") == work.owner.term("unique")

    # --- operators --------------------------------------------------------------------------------

    def cancel(self):
        if self.works:
            task_id = self.pick(*self.works, *self.runs, *self.runs)
            self.works[task_id].is_cancelled = True
            self.twins.do(commands.CancelTask(task_id, self.pick(False, False, True)))

    def redrive(self):
        if self.dead:
            task_id = self.pick(*self.dead)
            ((is_done, _),) = self.twins.do(commands.RedriveDead([task_id])).answers
            if is_done:
                self.works[task_id] = Work(self.dead.pop(task_id).owner)
                self.seen.add("redriven")

    def hold(self):
        block = self.pick(("m", ""), ("n", ""), ("", "a"))
        limit = self.pick(*LIMITS)
        if self.pick(True, False):
            self.blocks ^= {block}
            self.twins.do((flow.BlockTasks if block in self.blocks else flow.UnblockTasks)(*block))
        else:
            self.closed ^= {limit}
            self.twins.do(flow.CloseLimit(limit, 10**7 * (limit in self.closed)))

    def open_all(self):
        twins = self.twins
        twins.do(
            schedules.DeleteSchedule("s"), *(flow.UnblockTasks(*block) for block in self.blocks)
        )
        twins.do(*(flow.CloseLimit(name, 0) for name in LIMITS))
        self.blocks = set()
        self.closed = set()

    def complete_all(self):
        if self.runs:
            self.twins.complete(*self.runs.values())
        self.settle()
        self.pass_time(20_000)
        self.claim()

    def drain(self):
        """Removes all obstacles, and asserts that all remaining work then gets done."""
        self.open_all()
        for _ in range(10):
            self.complete_all()
        assert not self.works
        assert [key for key in self.twins.view.values if key[:1] in b"JK"] == []
