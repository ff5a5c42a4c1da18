"""Runs a program on the test broker, injects its faults, and acts as the operator."""

import asyncio
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Any, NamedTuple
from uuid import UUID

import taskq
from chaos.effects.play import LEASE_SECS, PAUSE_SECS, PAUSES_MAX, in_thread
from chaos.effects.programs import Event
from chaos.effects.shop import Declined
from chaos.effects.undos.programs import ROOT, Program
from taskq.cli.tasks import redrive_advice
from taskq.functions.context import state_of
from taskq.testing import Broker
from taskq.workflows.shown.redrives import RedriveChoice

# No schedule has enough kills to exhaust a task's lease expiries.
SETTINGS = {"lease_ms": LEASE_SECS * 1000, "max_lease_expiries": 10}


class Line(NamedTuple):
    """One line of the trace.

    | kind | meaning | detail |
    |---|---|---|
    | do, undo, ship | an effect on the item | its idempotency key |
    | refused | a call has failed in an outage | its verb |
    | failure | the code has given a reason to roll back | |
    | mismatch | the code has received the result of another call | that result |
    | dead | the operator has found the workflow dead | its error |
    | settled | its status then named no undo or unfinished `shield()` block | |
    | resume, redrive | it was redriven with undos pending, or without | |
    | advised | the redrive began at a step that was advised | the step |
    | old keys | the redrive kept the idempotency keys | the step |
    | cancel, kill, bug, deploy, worker, outage, flake | a fault | its place |
    """

    kind: str
    # The workflow, as a path such as "/order.0/part3.1". Each task has its own, unless it
    # replaces a task with the same idempotency key.
    owner: str = ""
    item: str = ""
    detail: str = ""


class Ending(NamedTuple):
    """The final state of a workflow."""

    name: str
    # Its result if it has completed, and otherwise the name of its state.
    state: str


@dataclass
class Outcome:
    """The record of one play."""

    trace: list[Line] = field(default_factory=list)
    # By owner.
    endings: dict[str, Ending] = field(default_factory=dict)
    # The places that runs have reached.
    places: set[str] = field(default_factory=set)
    has_ended: bool = False


def play(program: Program) -> Outcome:
    """Runs a program to its end, in a thread that is left behind if it hangs."""
    with ExitStack() as stack:
        player = _Player(program, stack)
        with suppress(TimeoutError):
            in_thread(player.play)
        return player.outcome


class _Player:
    def __init__(self, program: Program, stack: ExitStack) -> None:
        self.outcome = Outcome()
        self._trace = self.outcome.trace
        self._program = program
        self._stack = stack
        self._events = list(program.schedule)
        self._lock = threading.RLock()
        self._broker = stack.enter_context(Broker(settings=SETTINGS))
        self._client = self._broker.client()
        self._owners: dict[UUID, str] = {}
        # The latest child workflow with each idempotency key.
        self._children_by_key: dict[UUID, UUID] = {}
        # The tokens of killed runs. What they still do has no effect.
        self._lost: set[int] = set()
        # The calls that fail and the points that have a bug, until the operator fixes them.
        self._broken: set[str] = set()
        # The calls that fail once.
        self._flaky: set[str] = set()
        # The owners and items whose declarations a deploy has removed.
        self._undeclared: set[tuple[str, str]] = set()
        self._run_count = 0
        self._has_second_worker = False
        self._may_cancel_dead = program.cancels_dead
        self._redrives_left = program.redrive_count
        self._operator = Random(program.operator_seed)
        module = self._load()
        self._app: taskq.App = module["app"]
        self._id: UUID = module[ROOT].submit().id
        self._owners[self._id] = f"/{ROOT}.0"

    def play(self) -> None:
        self._inject("start")
        for number in range(1, PAUSES_MAX):
            self._broker.run(self._app, replay=self._program.replays)
            tasks = list(self._client.tasks())
            dead = [task.id for task in tasks if task.state is taskq.TaskState.DEAD]
            handled = [self._handle_dead(task_id) for task_id in dead if task_id in self._owners]
            if not any(handled) and all(task.finished for task in tasks):
                self.outcome.has_ended = True
                break
            self._inject(f"pause {number}")
            self._broker.advance(PAUSE_SECS)
        self._broker.check()
        for task_id, owner in self._owners.items():
            status = self._client.status(task_id)
            state = status.state.name
            if status.state is taskq.TaskState.COMPLETED:
                state = self._app.handle(task_id).result(timeout=0)
            self.outcome.endings[owner] = Ending(status.name, state)

    def _load(self) -> dict[str, Any]:
        """Executes the program as a new worker would, and returns its globals."""
        app = self._stack.enter_context(taskq.App(self._broker.url))
        app.around_run(self._around_run)
        names = {"__name__": "shop", "app": app, "asyncio": asyncio, "taskq": taskq}
        names |= {"suppress": suppress, "Declined": Declined}
        for name in ("enter", "reach", "declares", "give_up", "got", "call", "call_async"):
            names[name] = getattr(self, name)
        code = compile(self._program.source, "<program>", "exec", dont_inherit=True)
        exec(code, names)  # noqa: S102
        return names

    def _around_run(self, run: taskq.TaskContext, call_next: Callable[[], Any]) -> Any:
        self._run_count += 1
        place = f"run {self._run_count}"
        self._pass(place, run)
        try:
            return call_next()
        finally:
            self._pass(f"end of {place}", run)

    # --- what programs call -----------------------------------------------------------------------

    def enter(self) -> str:
        """Returns the owner's name for the running workflow."""
        run = taskq.current_task()
        if run.id in self._owners:
            return self._owners[run.id]
        key = state_of(run).idempotency_key
        replaced_id = self._children_by_key.get(key)
        if replaced_id is None:
            parent = self._client.status(run.id).parent
            assert parent is not None
            owner = f"{self._owners[parent]}/{run.name}.{len(self._owners)}"
        else:
            owner = self._owners.pop(replaced_id)
        self._children_by_key[key] = run.id
        self._owners[run.id] = owner
        return owner

    def reach(self, owner: str, point: str) -> None:
        """Injects the faults for a point between two statements."""
        run = taskq.current_task()
        self._pass(point, run)
        if point in self._broken:
            if run.id != self._id and not self._client.status(run.id).undos:
                self.give_up(owner)  # Its parent will get TaskFailed.
            raise AttributeError(f"a bug at {point}")

    def declares(self, owner: str, item: str) -> bool:
        """Returns whether the deployed code still declares this undo."""
        return (owner, item) not in self._undeclared

    def give_up(self, owner: str) -> None:
        self._write(Line("failure", owner))

    def got(self, owner: str, item: str, result: str) -> None:
        if result != item:
            self._write(Line("mismatch", owner, item, result))

    def call(self, owner: str, verb: str, item: str, secs: float = 0) -> str:
        """Has an effect after `secs`, unless a fault prevents it."""
        run = taskq.current_task()
        call = f"{verb} {item}"
        self._pass(f"before {call}", run)
        time.sleep(secs)
        if call in self._broken:
            self._write(Line("refused", owner, item, verb))
            raise ConnectionError(call)
        if call in self._flaky:
            self._flaky.discard(call)
            raise ConnectionError(call)
        self._write(Line(verb, owner, item, run.idempotency_key))
        self._pass(f"after {call}", run)
        return item

    async def call_async(self, owner: str, verb: str, item: str, secs: float = 0) -> str:
        await asyncio.sleep(secs)
        return self.call(owner, verb, item)

    def _write(self, line: Line) -> None:
        if taskq.current_task().token not in self._lost:
            self._trace.append(line)

    # --- faults -----------------------------------------------------------------------------------

    def _pass(self, place: str, run: taskq.TaskContext) -> None:
        if run.token not in self._lost:
            self.outcome.places.add(place)
            self._inject(place, run)

    def _inject(self, place: str, run: taskq.TaskContext | None = None) -> None:
        """Applies the events that are due at a place. Steps call it from their threads."""
        with self._lock:
            due = [event for event in self._events if event.place == place]
            self._events = [event for event in self._events if event.place != place]
        for event in due:
            self._apply(event, run)

    def _apply(self, event: Event, run: taskq.TaskContext | None) -> None:
        if event.kind == "cancel":
            self._cancel(self._id, event.place)
            return
        if event.kind in ("kill", "worker") and (run is None or self._has_second_worker):
            return  # A kill would end the leases of both workers.
        self._trace.append(Line(event.kind, item=event.text, detail=event.place))
        match event.kind:
            case "outage" | "bug":
                self._broken.add(event.text)
            case "flake":
                self._flaky.add(event.text)
            case "deploy" if self._redrives_left == self._program.redrive_count:
                done = [line for line in self._trace if line.kind == "do"]
                self._undeclared = {(line.owner, line.item) for line in done}
            case "kill" if run is not None:
                self._lost.add(run.token)
                self._broker.advance(2 * LEASE_SECS)
            case "worker":  # Another worker runs all that is ready while this run is under way.
                self._has_second_worker = True
                in_thread(partial(self._broker.run, self._load()["app"]))
                self._has_second_worker = False

    def _cancel(self, task_id: UUID, place: str) -> None:
        self._client.cancel(task_id)
        self._trace.append(Line("cancel", self._owners[task_id], detail=place))

    # --- the operator -----------------------------------------------------------------------------

    def _handle_dead(self, task_id: UUID) -> bool:
        """Cancels or redrives a dead workflow. Returns False if it is left as it is."""
        status = self._client.status(task_id)
        if status.state is not taskq.TaskState.DEAD:
            return True  # The handling of its parent has revived it.
        owner = self._owners[task_id]
        self._trace.append(Line("dead", owner, detail=status.reason))
        # An unfinished `shield()` block may have an undo that taskq does not know yet.
        if not (status.undos or "taskq.shield() block" in status.reason):
            self._trace.append(Line("settled", owner))
            if task_id != self._id or not self._redrives_left:
                return False
            self._redrive_order(status)
        elif self._may_cancel_dead:
            self._may_cancel_dead = False
            self._cancel(task_id, "dead")
        else:
            self._broken.clear()
            if "has other arguments" in status.reason:  # The advice is to restore the stored undos.
                self._undeclared.clear()
            self._trace.append(Line("resume", owner))
            self._client.redrive([task_id])
        return True

    def _redrive_order(self, status: taskq.TaskStatus) -> None:
        """Redrives the order with its old keys, plainly, or from one of the advised steps.

        The first two are tried even if they are not advised. They must be refused if unsafe.
        """
        self._redrives_left -= 1
        self._broken.clear()
        self._undeclared.clear()
        owner = self._owners[self._id]
        self._trace.append(Line("redrive", owner))
        advice = redrive_advice.read_all(self._client, [status]).get(self._id)
        choices = [] if advice is None else advice.choices
        if self._operator.random() < 0.7 and self._try_old_keys(status, choices):
            return
        if advice is not None and advice.follows_undos and choices:
            # The choices may be those of a child, which must be redriven before the order.
            choice = self._operator.choice([choice for choice in choices if not choice.keeps_keys])
            if choice.task_id == self._id:
                (refusal,) = self._client.redrive([self._id])
                assert refusal is not None, "a plain redrive is refused after undos"
            self._client.steps.redrive(choice.task_id, from_step=choice.step)
            self._trace.append(Line("advised", self._owners[choice.task_id], detail=choice.step))
            if choice.task_id == self._id:
                return
        (refusal,) = self._client.redrive([self._id])
        if refusal is not None:
            self._client.steps.redrive(self._id, from_step=status.redrive_from)

    def _try_old_keys(self, status: taskq.TaskStatus, choices: list[RedriveChoice]) -> bool:
        """Redrives the order with `keep_keys`. Returns whether that has happened."""
        advised = [
            choice.step for choice in choices if choice.keeps_keys and choice.task_id == self._id
        ]
        step = advised[0] if advised else status.redrive_from
        if not step or self._has_cleaned_up_unfinished_work():
            return False
        try:
            self._client.steps.redrive(self._id, from_step=step, keep_keys=True)
        except taskq.RequestRefused:
            return False
        self._trace.append(Line("old keys", self._owners[self._id], detail=step))
        return True

    def _has_cleaned_up_unfinished_work(self) -> bool:
        """Returns whether an undo with `always` has reversed a step that a redrive has yet to do.

        taskq cannot know that, so it is the operator who must not keep the keys then.
        """
        always = {item for plan in self._program.plans.values() for item in plan.always}
        held = set()
        for line in self._trace:
            if line.kind == "do":
                held.add((line.owner, line.item))
            elif line.kind == "undo" and line.item in always:
                if (line.owner, line.item) not in held:
                    return True
                held.remove((line.owner, line.item))
        return False
