"""The means to write a directed log."""

from collections.abc import Callable
from typing import NamedTuple

from taskq import commands
from taskq.machine.machine import Machine
from taskq.machine.records.entry import encode_entry
from taskq.machine.records.view import MemoryView
from taskq.messages import flow, steps
from tests.formats.random_commands.scene import FIRST_WALL_MS

QUEUE = "q"
TASK_NAME = "job"
WORKER_ID = b"w" * 16


class Run(NamedTuple):
    """The first two fields of every command of a running task."""

    task_id: bytes
    token: int


class Script:
    """Collects entries, and applies them to today's machine to learn the tokens of their claims."""

    def __init__(self):
        self.entries = []
        self.level = 1
        self.elapsed_ms = 0
        self.wall_offset_ms = FIRST_WALL_MS
        self._machine = Machine(MemoryView())
        self._last_number = 0

    @property
    def wall_ms(self):
        return self.wall_offset_ms + self.elapsed_ms

    def apply(self, *batch):
        """Adds one entry with these commands, and returns the reply to the last of them."""
        self.elapsed_ms += 1
        entry = encode_entry(self.elapsed_ms, self.wall_ms, batch, self.level)
        self.entries.append(entry)
        return self._machine.reply(self._machine.apply(entry).results[-1])

    def raise_level(self, level):
        self.level = level
        self.apply(commands.RaiseLevel(level))

    def configure(self, **settings):
        self.apply(commands.Configure(settings))

    def advance(self, duration_ms=0):
        """Lets time pass, and does the work that is then due."""
        self.elapsed_ms += duration_ms
        self.apply(commands.Advance())

    def new_id(self):
        """Returns a UUIDv7 of the present time."""
        return self.wall_ms.to_bytes(6) + b"\x70" + self._next_number().to_bytes(9)

    def new_task(self, queue=QUEUE, **fields):
        return flow.NewTask(self.new_id(), queue, TASK_NAME, **fields)

    def new_child(self, name, **fields):
        return steps.Child(name, self.new_task("children", **fields))

    def new_claim(self, queue=QUEUE, max_tasks=1):
        number = self._next_number()
        return commands.ClaimTask(WORKER_ID, number, number, [queue], max_tasks)

    def submit(self, queue=QUEUE, **fields):
        """Submits a task, and returns its id."""
        task = self.new_task(queue, **fields)
        *plain_fields, terms = task
        self.apply(flow.Enqueue([task]) if terms else commands.SubmitTask(*plain_fields))
        return task.id

    def claim(self, queue=QUEUE):
        """Starts the next task of a queue, which must have one."""
        [(task_id, token, *_)] = self.apply(self.new_claim(queue)).tasks
        return Run(task_id, token)

    def start(self, **fields):
        """Submits a task, and starts it."""
        self.submit(**fields)
        return self.claim()

    def start_workflow(self, **fields):
        """Starts a task, and stores its step "first"."""
        run = self.start(**fields)
        self.store(run, steps.StepResult("first"))
        return run

    def store(self, run, *results, **fields):
        self.apply(steps.PutSteps(*run, results, **fields))

    def suspend(self, run, **fields):
        """Ends a run with a wait for its first signal or timer."""
        self.apply(steps.Wait(*run, ended=0, told=1, **fields))

    def fail(self, run, error="ValueError: no"):
        """Ends a run with a failure that may be retried."""
        self.apply(commands.TaskResult(*run, ok=False, error=error))

    def kill(self, run, error="ValueError: no"):
        """Ends a run with a failure that makes its task dead."""
        self.apply(commands.TaskResult(*run, ok=False, error=error, retry=False))

    def _next_number(self):
        self._last_number += 1
        return self._last_number


class Directed(NamedTuple):
    """A log whose effects change if any of its switches is turned on one level early."""

    write: Callable[[Script], None]
    level: int
    switches: tuple[str, ...]

    @property
    def name(self):
        return self.write.__name__

    def entries(self):
        script = Script()
        if self.level > 1:
            script.raise_level(self.level)
        self.write(script)
        return script.entries


def reaches(*switches, level):
    """Declares a function as a log that begins at `level`.

    A switch is named by its constant, or as "term NAME" for the `since` of a term.
    """
    return lambda write: Directed(write, level, switches)
