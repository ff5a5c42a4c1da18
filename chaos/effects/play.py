"""Runs a generated workflow on the test broker, and injects its scheduled events and faults."""

import asyncio
import json
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any, NamedTuple
from uuid import uuid4

import taskq
from chaos.effects.programs import HAS_MAILBOX, MAX_RETRIES, Event, Program
from chaos.effects.shop import Basket, Customer, Declined, Line, Note, Shop
from taskq.testing import Broker

# Of the broker's time. A pause is longer than any backoff, and a lease is shorter than any sleep.
PAUSE_SECS = 60
LEASE_SECS = 10
PAUSES_MAX = 100
RUNS_MAX = 300
# Of real time. A seed takes about a thousandth of it.
HANG_SECS = 60

OPEN = "ready", "scheduled", "retrying"

approved, noted = taskq.Signal("approved"), taskq.Signal("noted", Note)
if HAS_MAILBOX:
    wished, counted = taskq.Signal("wished", str, answer=str), taskq.Value("counted", int)


class Outcome(NamedTuple):
    """What has come of a program."""

    trace: list[Line]
    lost: set[int]
    # The name of the order's last state, or "hung".
    state: str
    # What it has returned, or its error.
    result: Any = None
    # How many signals its status shows as unread.
    unread_count: int = 0


def play(program: Program) -> Outcome:
    """Runs it to its end, in a thread that is left behind if it hangs."""
    with ExitStack() as stack:
        player = _Player(program, stack)
        try:
            return in_thread(player.play)
        except TimeoutError:
            return Outcome(player.shop.trace, player.shop.lost, "hung")


def in_thread[T](function: Callable[[], T]) -> T:
    """Raises TimeoutError if it hangs. The thread is a daemon, unlike those of an executor."""
    future: Future[T] = Future()

    def call() -> None:
        try:
            future.set_result(function())
        except BaseException as error:  # noqa: BLE001 - raised in the caller
            future.set_exception(error)

    threading.Thread(target=call, daemon=True).start()
    return future.result(HANG_SECS)


class _Player:
    def __init__(self, program: Program, stack: ExitStack) -> None:
        self.shop = Shop(self._reach, self._kill)
        self._program, self._stack = program, stack
        self._events = list(program.schedule)
        self._broker = stack.enter_context(Broker(settings={"lease_ms": LEASE_SECS * 1000}))
        self._client = self._broker.client()
        self._code = "shop", program.before_deploy()
        self._app = self._load()
        self._run_count = Customer.salt = 0
        self._may_kill, self._reading = True, threading.Lock()
        self._id = self._submit().id

    def play(self) -> Outcome:
        for number in range(1, PAUSES_MAX):
            self._broker.run(self._app, replay=self._program.replays)
            if self._client.status(self._id).finished and not self._has_child(*OPEN):
                break
            self._reach(f"pause {number}")
            self._broker.advance(PAUSE_SECS)
            self._reach(f"wake {number}")
        status, result = self._client.status(self._id), None
        try:
            result = self._app.handle(self._id).result(timeout=0)
        except (taskq.TaskError, TimeoutError) as error:
            result = str(error)
        self._read_answers()
        unread_count = getattr(status, "unread_signals", 0)
        return Outcome(self.shop.trace, self.shop.lost, status.state.name, result, unread_count)

    def _read_answers(self) -> None:
        self._read_value("end")
        for text in [one.what for one in self.shop.trace if one.kind == "wish" and one.value]:
            answer = None
            with suppress(taskq.NotAnswered, taskq.OutcomeUnknown, TimeoutError):
                answer = wished.ask(
                    self._client.task(self._id), text, key=text, timeout=0, app=self._app
                )
            self.shop.trace.append(Line(0, "answer", text, answer))

    def _read_value(self, place: str) -> None:
        """Steps call it from their threads, so the line is added in the order of the reads."""
        if "counted." in self._program.source:
            with self._reading:
                value = counted.get(self._client.task(self._id), app=self._app)
                self.shop.trace.append(Line(0, "value", place, value or 0))

    def _has_child(self, *states: str) -> bool:
        tasks = [task for state in states for task in self._client.tasks(state=state)]
        return any(task.id != self._id for task in tasks)

    def _submit(self) -> taskq.Handle[Any]:
        """As a program that has no types, so that the worker makes the defaults."""
        sender = self._stack.enter_context(taskq.App(self._broker.url))
        declare = sender.workflow(name="order", max_retries=MAX_RETRIES, backoff=1)
        customers = [{"name": name} for name in ("ann", "bob", "cy")]
        basket = self._with_id(customers=customers)
        order = declare(lambda basket, laps: None)
        return order.submit(basket, self._program.laps)

    def _with_id(self, **fields: object) -> dict[str, object]:
        return fields if self._program.omits_ids else {**fields, "id": str(uuid4())}

    def _load(self) -> taskq.App:
        """The app of a worker that starts now."""
        app, shop = self._stack.enter_context(taskq.App(self._broker.url)), self.shop
        module, source = self._code
        names = {"__name__": module, "app": app, "approved": approved, "noted": noted}
        names |= {one.__name__: one for one in (asyncio, taskq, suppress, Basket, Declined)}
        calls = shop.call, shop.call_async, shop.hang, shop.wait_for_printer
        names |= {one.__name__: one for one in calls}
        names |= {"got": partial(shop.write, "got"), "saw": partial(shop.write, "saw")}
        names |= {"wished": wished, "counted": counted} if HAS_MAILBOX else {}
        exec(compile(source, "<program>", "exec", dont_inherit=True), names)  # noqa: S102
        app.around_run(self._around_run)
        return app

    def _around_run(self, run: taskq.TaskContext, call_next: Callable[[], Any]) -> Any:
        self.shop.write("run", run.name)
        self._run_count += 1
        if self._run_count > RUNS_MAX:
            raise taskq.NoRetry("It never ends.")
        self._reach(f"run {self._run_count}")
        try:
            return call_next()
        finally:
            Customer.salt += 1

    # --- events -----------------------------------------------------------------------------------

    def _take(self, place: str, *kinds: str) -> list[Event]:
        """Removes the events that are due, and returns them. Steps call it from their threads."""
        taken = []
        for event in [one for one in self._events if one.place == place and one.kind in kinds]:
            with suppress(ValueError):
                self._events.remove(event)
                taken.append(event)
        return taken

    def _reach(self, place: str) -> None:
        self._read_value(place)
        for event in self._take(place, "note", "wish", "approval", "deploy", "cancel"):
            try:
                is_accepted = getattr(self, f"_{event.kind}")(event)
            except taskq.RequestRefused:  # the order has ended
                is_accepted = False
            self.shop.trace.append(Line(0, event.kind, event.text or place, is_accepted))
            if event.kind == "cancel" and self._has_child("leased"):
                # Another worker may wake the order while its child is still at work. A kill
                # there would end that child's lease, too.
                self._may_kill = False
                in_thread(partial(self._broker.run, self._load()))
                self._may_kill = True

    def _note(self, event: Event) -> bool:
        value = json.dumps(self._with_id(text=event.text)).encode()
        return self._client.steps.signal(self._id, noted.name, value, key=event.text)

    def _wish(self, event: Event) -> bool:
        value = json.dumps(event.text).encode()
        return self._client.steps.signal(self._id, wished.name, value, key=event.text)

    def _approval(self, _: Event) -> bool:
        return self._client.steps.signal(self._id, approved.name, b"null")

    def _cancel(self, _: Event) -> bool:
        self._client.cancel(self._id)
        return True

    def _deploy(self, _: Event) -> bool:
        """Moves the tasks to another module, unless one with the old name has yet to run."""
        if self._has_child(*OPEN):
            return False
        self._code = "billing", self._program.source
        self._app = self._load()
        return True

    def _kill(self, place: str) -> None:
        """The run is lost after an effect: it does nothing more, and its lease expires."""
        if self._may_kill and self._take(place, "kill"):
            self.shop.write("kill", place, True)
            self.shop.lost.add(taskq.current_task().token)
            self._broker.advance(2 * LEASE_SECS)
