"""A single workflow on the test broker, with the outages, deploys and redrives that it meets."""

from collections import defaultdict

import taskq

go = taskq.Signal("go")


class Scene:
    """Records the effects of a workflow. A call fails while its name is in `broken`."""

    def __init__(self, app, broker):
        self.app = app
        self.broker = broker
        self.effects = []
        # The idempotency keys of the calls, including failed calls.
        self.keys = defaultdict(set)
        self.broken = set()
        self.is_deployed = False
        self.task = app.task(name="do", max_retries=0)(self.do)
        self.handle = None

    def do(self, what, detail=None):
        self.keys[what].add(taskq.current_task().idempotency_key)
        if what in self.broken:
            raise OSError(f"no {what}")
        self.effects.append(what if detail is None else f"{what}+{detail}")
        return what

    def step(self, what, name=None, **keywords):
        return taskq.step(name or what, self.do, what, **keywords)

    def step_async(self, what):
        return taskq.step_async(what, self.do, what)

    def child(self, what):
        return self.task.options(step=what).submit(what)

    def start(self, function, broken=(), **options):
        self.broken = set(broken)
        self.handle = self.app.workflow(name="job", max_retries=0, **options)(function).submit()
        return self.run()

    def run(self):
        """Runs all ready tasks. Returns the workflow's state and all effects so far."""
        self.broker.run(self.app)
        return " ".join([f"{self.handle.status().state.name}:", *self.effects])

    def wake(self, times=1):
        for _ in range(times):
            if not self.handle.status().finished:
                go.send(self.handle)
                self.run()
        return self.run()

    def deploy(self, wakes=1):
        self.is_deployed = True
        return self.wake(wakes)

    def redrive(self, broken=()):
        self.broken = set(broken)
        (refusal,) = self.app.client.redrive([self.handle.id])
        assert refusal is None
        return self.run()

    def redrive_from(self, step, broken=(), **options):
        """Returns the same as `run`, or "refused"."""
        self.broken = set(broken)
        try:
            self.app.client.steps.redrive(self.handle.id, from_step=step, **options)
        except taskq.RequestRefused:
            return "refused"
        return self.run()
