"""Generates workflows with declared undos, and a schedule of faults.

A program acts on items: it does them, undoes them, or ships them in a commit. It is written as a
coroutine, and the plain form is made by deleting `async` and `await`.
"""

import re
from dataclasses import dataclass, field
from itertools import count
from random import Random
from textwrap import indent
from typing import NamedTuple

from chaos.effects.programs import Event

ROOT = "order"
DEPTH_MAX = 2
TASKS = """\
@app.task(name="act", max_retries=1, backoff=1)
def act(owner, verb, item):
    return call(owner, verb, item)
"""


@dataclass
class Plan:
    """What the checks need to know about the code of one workflow."""

    # For each item with an undo, the items whose undos are declared before it in every run.
    older: dict[str, list[str]] = field(default_factory=dict)
    # The items whose undos have `always=True`.
    always: set[str] = field(default_factory=set)
    # For each shipment, the items that it commits.
    commits: dict[str, set[str]] = field(default_factory=dict)
    # The child workflows that must complete if this one returns.
    children: list[str] = field(default_factory=list)


class Program(NamedTuple):
    """The code and the faults of one seed."""

    source: str
    # By the name of the workflow.
    plans: dict[str, Plan]
    schedule: list[Event]
    # Whether a workflow starts again from the top after each step.
    replays: bool
    # Whether the operator cancels a dead workflow with pending undos before trying a redrive.
    cancels_dead: bool
    # How often the operator redrives the order after it has died with no undos pending.
    redrive_count: int
    # Determines which of the advised redrives the operator chooses.
    operator_seed: int


def draw(seed: int) -> Program:
    """Returns the program for a seed."""
    random = Random(f"undos {seed}")
    module = _Module(random)
    _Workflow(module, ROOT, depth=0).write()
    return Program(
        source="\n".join(module.definitions),
        plans=module.plans,
        schedule=module.schedule(),
        replays=random.random() < 0.15,
        cancels_dead=random.random() < 0.35,
        redrive_count=random.choice([0, 1, 1, 2]),
        operator_seed=seed,
    )


def _block(head: str, *lines: str) -> list[str]:
    return [f"{head}:", *(indent(line, "    ") for line in lines)]


class _Module:
    """Collects the workflows of a program, and the places where faults can occur."""

    def __init__(self, random: Random) -> None:
        self.random = random
        self.definitions = [TASKS]
        self.plans: dict[str, Plan] = {}
        self.calls: list[str] = []
        self.points: list[str] = []
        self._numbers = count(1)

    def new_name(self, prefix: str) -> str:
        return f"{prefix}{next(self._numbers)}"

    def place(self) -> str:
        """Returns a place inside a run."""
        call = self.random.choice(self.calls)
        point = self.random.choice(self.points)
        run = f"run {self.random.randint(1, 12)}"
        return self.random.choice([f"before {call}", f"after {call}", point, run])

    def pause(self) -> str:
        return f"pause {self.random.randint(1, 3)}"

    def schedule(self) -> list[Event]:
        choice = self.random.choice
        events = [Event("start", "outage", choice(self.calls)) for _ in range(choice([0, 1, 2]))]
        events += [Event("start", "flake", choice(self.calls)) for _ in range(choice([0, 1, 2]))]
        if self.random.random() < 0.4:
            place = choice(["start", self.pause()])
            events.append(Event(place, "bug", choice(self.points)))
        if self.random.random() < 0.2:
            events.append(Event(self.pause(), "deploy"))
        for _ in range(choice([0, 0, 1, 1, 2])):
            place = choice([self.place(), self.place(), self.pause()])
            events.append(Event(place, "cancel"))
            events.append(Event(place, choice(["kill", "worker", "worker"])))
        events.append(Event(f"before {choice(self.calls)}", "worker"))
        events += [Event(self.place(), "kill") for _ in range(choice([0, 1, 2]))]
        return events


class _Workflow:
    """Writes one workflow. Each shape is a method that returns its lines."""

    def __init__(self, module: _Module, name: str, depth: int) -> None:
        self._module = module
        self._random = module.random
        self._name = name
        self._depth = depth
        self._plan = Plan()
        self._is_async = self._random.random() < 0.6
        self._is_in_branch = False
        # The items whose undos every run has declared when it reaches the present line.
        self._declared: list[str] = []

    def write(self) -> None:
        shapes = [self.work, self.lock, self.booking, self.loop, self.sleep, self.tolerant_sleep]
        shapes += [self.commit] * 3
        if self._depth < DEPTH_MAX:
            shapes += [self.child] * 2
        if self._is_async:
            shapes += [self.branches] * (DEPTH_MAX - self._depth)
        body = ["owner = enter()", self.point()]
        body += self._random.choice([self.work, self.work, self.lock])()
        for _ in range(self._random.randint(1, 4 if self._depth == 0 else 2)):
            body += [*self._random.choice(shapes)(), self.point()]
        if self._random.random() < 0.3:
            body += self.failure()
        options = f'name="{self._name}", max_retries=1, backoff=1, give_up_on=Declined'
        function = _block(f"async def {self._name}()", *body, 'return "done"')
        source = "\n".join([f"@app.workflow({options})", *function, ""])
        if not self._is_async:
            source = re.sub(r"await |async |_async", "", source)
        self._module.definitions.append(source)
        self._module.plans[self._name] = self._plan

    def point(self) -> str:
        """Returns a line at which a crash, a cancellation or a bug can occur."""
        name = self._module.new_name("point")
        self._module.points.append(name)
        return f'reach(owner, "{name}")'

    def new_item(self) -> str:
        item = self._module.new_name("item")
        self._plan.older[item] = list(self._declared)
        self._declared.append(item)
        self._module.calls += [f"do {item}", f"undo {item}"]
        return item

    def undo(self, item: str) -> str:
        option = ", always=True" if item in self._plan.always else ""
        return f'taskq.undo(act.spec(owner, "undo", "{item}"){option})'

    def call(self, verb: str, item: str) -> str:
        """Returns a step or a child task. Names repeat, except in branches, whose order varies."""
        arguments = f'owner, "{verb}", "{item}"'
        if self._random.random() < 0.3:
            task = f'act.options(step="{item}")' if self._is_in_branch else "act"
            call = f"(await {task}.submit_async({arguments})).result()"
        else:
            name = item if self._is_in_branch else verb
            function = self._random.choice(["call", "call_async"])
            if self._is_in_branch:
                arguments += f", {self._random.choice([0, 0.004, 0.02])}"
            call = f'taskq.step_async("{name}", {function}, {arguments})'
        return f'got(owner, "{item}", await {call})'

    def work(self) -> list[str]:
        item = self.new_item()
        declaration = _block(f'if declares(owner, "{item}")', self.undo(item))
        return [*declaration, self.point(), self.call("do", item)]

    def lock(self) -> list[str]:
        item = self.new_item()
        self._plan.always.add(item)
        return [self.undo(item), self.call("do", item)]

    def booking(self) -> list[str]:
        """Declares the undo after its work, as if it needed the result."""
        item = self.new_item()
        return _block("with taskq.shield()", self.call("do", item), self.undo(item))

    def loop(self) -> list[str]:
        return _block(
            f"for item in {[self.new_item(), self.new_item()]}",
            'taskq.undo(act.spec(owner, "undo", item))',
            'got(owner, item, await taskq.step_async("do", call, owner, "do", item))',
        )

    def sleep(self) -> list[str]:
        name = self._module.new_name("sleep") if self._is_in_branch else "sleep"
        return [f'await taskq.sleep_async("{name}", 50)']

    def tolerant_sleep(self) -> list[str]:
        """Swallows a cancellation while an undo is pending."""
        return [*self.work(), *_block("with suppress(Exception)", *self.sleep())]

    def commit(self) -> list[str]:
        parcel = self._module.new_name("parcel")
        self._module.calls.append(f"ship {parcel}")
        self._plan.commits[parcel] = set(self._declared) - self._plan.always
        return _block("with taskq.commit()", self.point(), self.call("ship", parcel), self.point())

    def child(self) -> list[str]:
        name = self._module.new_name("part")
        _Workflow(self._module, name, self._depth + 1).write()
        wait = f"await (await {name}.submit_async()).result()"
        if self._random.random() < 0.3:
            return _block("with suppress(taskq.TaskFailed)", wait)
        self._plan.children.append(name)
        return [wait]

    def failure(self) -> list[str]:
        endings = ['raise taskq.NoRetry("no")', "raise Declined"]
        if not self._is_in_branch:
            endings.append('taskq.rollback("rolled back")')
            endings.append('await taskq.Signal("never").wait_async(timeout=30)')
        return ["give_up(owner)", self._random.choice(endings)]

    def branches(self) -> list[str]:
        shapes = [self.work, self.work, self.work, self.lock, self.booking, self.sleep, self.child]
        declared_before = self._declared
        self._is_in_branch = True
        lines = []
        calls = [f"{self._module.new_name('branch')}()" for _ in range(self._random.randint(2, 3))]
        for call in calls:
            self._declared = list(declared_before)
            body = []
            for shape in self._random.choices(shapes, k=self._random.randint(1, 2)):
                body += shape()
            if self._random.random() < 0.1:
                body += self.failure()
            lines += _block(f"async def {call}", *body)
        self._is_in_branch = False
        self._declared = list(self._plan.older)
        if self._random.random() < 0.6:
            return [*lines, f"await asyncio.gather({', '.join(calls)})"]
        tasks = [f"group.create_task({call})" for call in calls]
        return lines + _block("async with asyncio.TaskGroup() as group", *tasks)
