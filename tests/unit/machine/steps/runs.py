"""Extends `Twins`, a pair of state machines that must agree, with the commands of workflows."""

from taskq import commands
from taskq.errors import Refusal
from taskq.machine.steps.records import HEAD, STEP, TIMERS
from taskq.messages.steps import (
    Child,
    LoadSteps,
    PutSteps,
    ReadSteps,
    Signal,
    StepResult,
    Timer,
    Wait,
)
from tests.unit.machine.actions.desk import Desk
from tests.unit.machine.whole import check_whole

HOUR = 3_600_000


def code(reply):
    return reply.code if isinstance(reply, Refusal) else None


class Runs(Desk):
    def start(self, payload=b"", queue="q", **fields):
        """The first run of a new task."""
        self.submit(payload, queue=queue, name="flow", **fields)
        return self.run(queue)

    def run(self, queue="q"):
        (run,) = self.claim(1, queue)
        return run

    def child(self, step, queue="children", **fields):
        return Child(step, self.new(queue=queue, name="part", **fields))

    def put(self, run, *results, **fields):
        results = [StepResult(one) if isinstance(one, str) else one for one in results]
        return self.do(PutSteps(run.task_id, run.token, results, **fields))

    def load(self, run, *more):
        return self.machine.ask(LoadSteps(run.task_id, run.token, *more))

    def suspend(self, run, ended=0, **fields):
        """Waits for `ended` more children, or for anything that the task is told."""
        page = self.load(run)
        wanted = ended and page.ended + ended
        return self.do(Wait(run.task_id, run.token, wanted, page.told + 1, **fields))

    def sleeper(self, **fields):
        run = self.start(**fields)
        self.suspend(run, timers=[Timer("nap", HOUR)])
        return run.task_id

    def parent_of(self, *children, **fields):
        """The id of a task that waits for all these."""
        run = self.start(**fields)
        self.suspend(run, len(children), children=list(children))
        return run.task_id

    def signal(self, task_id, key="1", value=b"", name="go"):
        return self.do(Signal(task_id, name, key, value))

    def cancel(self, task_id, force=False):
        return self.do(commands.CancelTask(task_id, force))

    def finish(self, run, result=None):
        return self.do(commands.TaskResult(run.task_id, run.token, True, result))

    def configure(self, **settings):
        self.do(commands.Configure(settings))

    def steps(self, task_id):
        """Name -> step."""
        found, after = {}, 0
        while after is not None:
            page = self.machine.ask(ReadSteps(task_id, after, 1_000))
            found |= {step.name: step for step in page.steps}
            after = page.after
        return found

    def outcomes(self, task_id):
        return {name: step.outcome for name, step in self.steps(task_id).items()}

    def stats(self):
        return self.machine.ask(commands.GetStats())

    def settle(self):
        """Does what is due. Returns how many entries that took."""
        before = self.entries
        while self.machine.next_due()[0] <= self.now:
            self.wait(0)
        check_whole(self.view)
        return self.entries - before

    def step_keys(self):
        return [key for key in self.view.values if key[:1] in (HEAD, STEP, *TIMERS.values())]
