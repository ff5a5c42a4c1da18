"""Signals: values that a program sends to one workflow, which reads and may answer them."""

from __future__ import annotations

from datetime import datetime
from functools import partial
from types import GenericAlias
from typing import TYPE_CHECKING, Any, Generic, TypeVar, overload
from zlib import crc32

from taskq.app.apps import find_task
from taskq.app.sending import Addressee, SignalSpec, Target
from taskq.client.asynchronous import AsyncClient
from taskq.client.calls.moment import Duration, duration_ms
from taskq.client.core import finish
from taskq.client.features.talking import TimeLimit, not_answered
from taskq.client.handle import source_of
from taskq.client.runtime.current_run import current_workflow
from taskq.client.submission import TaskSpec
from taskq.functions.rules import NoRetry
from taskq.limits import CONTENT_SIZE_MAX, DURATION_MS_MAX
from taskq.messages import sealed
from taskq.messages.steps import (
    CLOSE_COUNT_MAX,
    NAME_SIZE_MAX,
    SEPARATOR,
    Step,
    Timer,
    is_name,
)
from taskq.text.step_text import ask_step_prefix
from taskq.typed.codec import JSON
from taskq.typed.reading import Reading
from taskq.typed.shape import Mismatch
from taskq.workflows.blocking import blocking_run, wait
from taskq.workflows.children import ChildOfRun, H, named
from taskq.workflows.coroutines.conductor import conductor_of
from taskq.workflows.receiving import AnswerWait, SignalLoop
from taskq.workflows.runs.history import CHILD, OK, SIGNAL, WAIT, note_of
from taskq.workflows.runs.mailbox import SignalKind
from taskq.workflows.runs.refused_sends import step_of_send
from taskq.workflows.runs.results import signal_value
from taskq.workflows.runs.run import Run, running_workflow, workflow_run
from taskq.workflows.runs.size_limits import step_size_max, too_large
from taskq.workflows.runs.values import (
    UNSET,
    Schema,
    opened_answer,
    problem_of,
    schema_of_type,
)
from taskq.workflows.runs.waits import Choice
from taskq.workflows.steps import constant, send_step, send_step_async

if TYPE_CHECKING:
    import typing_extensions

    from taskq.app.application import App

    Sent = typing_extensions.TypeVar("Sent", default=Any)
    Reply = typing_extensions.TypeVar("Reply", default=Any)
else:
    Sent, Reply = TypeVar("Sent"), TypeVar("Reply")

Timeout = Duration | datetime | None


class Signal(Generic[Sent, Reply]):
    """A kind of message to workflows: `approved = taskq.Signal("approved", str)`.

    Values are written as JSON and converted by `type`, as the arguments of a task are. A signal is
    kept until its workflow ends, so it may come before the wait. With the type of an `answer`,
    senders can [ask](talking.md#ask-and-answer).
    """

    __module__ = "taskq"
    if not TYPE_CHECKING:
        __class_getitem__ = classmethod(GenericAlias)

    @overload
    def __init__(self, name: str, type: type[Sent], *, answer: type[Reply]) -> None: ...
    @overload
    def __init__(self, name: str, type: type[Sent], *, answer: object = ...) -> None: ...
    @overload
    def __init__(self, name: str, type: object = ..., *, answer: type[Reply]) -> None: ...
    @overload
    def __init__(self, name: str, type: object = ..., *, answer: object = ...) -> None: ...

    def __init__(self, name: str, type: Any = Any, *, answer: Any = UNSET) -> None:
        check_text(name, "name")
        if SEPARATOR in name:
            raise ValueError(f"name: must not contain {SEPARATOR!r}, as {name!r} does")
        self.name = name
        self._value = DeclaredType(f"signal {name}: the value", type)
        self._answer = (
            None if answer is UNSET else DeclaredType(f"signal {name}: the answer", answer)
        )

    def __getstate__(self) -> dict[str, Any]:
        """As version 0.3.0 has pickled it."""
        return {**vars(self), "_value": None, "_type": self._value.annotation, "_made": None}

    def __setstate__(self, state: dict[str, Any]) -> None:
        value = Signal(state["name"], state["_type"])._value
        vars(self).update(state, _value=value, _answer=state.get("_answer"))

    def __repr__(self) -> str:
        return f"<Signal {self.name}>"

    @property
    def _kind(self) -> SignalKind:
        return SignalKind(self.name, self._value.schema, self._answer is not None)

    @property
    def _answer_type(self) -> DeclaredType:
        if self._answer is None:
            advice = f"declare its type, as in Signal({self.name!r}, ..., answer=int)"
            raise _final(TypeError(f"signal {self.name}: it has no answer; {advice}"))
        return self._answer

    # --- waiting ----------------------------------------------------------------------------------

    @overload
    def wait(self, *, timeout: Timeout = None, name: str | None = None) -> Sent: ...
    @overload
    def wait(self, *handles: H, timeout: Timeout = None, name: str | None = None) -> Sent | H: ...

    def wait(self, *handles: Any, timeout: Timeout = None, name: str | None = None) -> Any:
        """In a workflow: returns the value of the oldest signal of this kind that no wait has
        taken. If one of the children `handles` ends first, it returns that handle.

        The wait is a step, which is named after the signal unless you pass a `name`. Raises
        TimeoutError and CancelRequested.
        """
        run = blocking_run("wait")
        by_name = named(run, handles) if handles else {}
        kind, value = wait(run, self._choice(run, by_name, timeout, name))
        return self._received(run, *value) if kind == SIGNAL else by_name[value]

    @overload
    async def wait_async(self, *, timeout: Timeout = None, name: str | None = None) -> Sent: ...
    @overload
    async def wait_async(
        self, *handles: H, timeout: Timeout = None, name: str | None = None
    ) -> Sent | H: ...

    async def wait_async(
        self, *handles: Any, timeout: Timeout = None, name: str | None = None
    ) -> Any:
        """`wait` for coroutines."""
        conductor = conductor_of("wait_async")
        await conductor.check()
        by_name = named(conductor.run, handles)
        kind, value = await conductor.wait(self._choice(conductor.run, by_name, timeout, name))
        return self._received(conductor.run, *value) if kind == SIGNAL else by_name[value]

    def _choice(self, run: Run, children: Any, timeout: Timeout, name: str | None) -> Choice:
        own = self.name if name is None else name
        return Choice(run, own, WAIT, tuple(children), timeout, self._kind)

    def _received(self, run: Run, signal: Step, value: Any) -> Any:
        run.mailbox.received(signal, self._kind)
        return value

    def each(self, *, idle: Duration | None = None) -> SignalLoop[Sent]:
        """In a workflow: the values of all signals of this kind, in order, for `for` or
        `async for`. The loop names its own steps.

        It ends when it has waited for `idle` and no signal is left; by default it never does. The
        signal is closed from then on, until the workflow restarts. Raises CancelRequested.
        """
        return SignalLoop(workflow_run("each"), [self._kind], _idle_ms(idle), lambda _, one: one)

    def answer(self, value: Reply = None) -> None:  # type: ignore[assignment]
        """In a workflow: answers the signal of this kind that it has read last. The answer is a
        step, which is stored with the next step, wait or end. Coroutines call it, too.

        Raises TypeError or ValueError if the value does not fit, and RuntimeError if no signal
        awaits an answer.
        """
        run = workflow_run("answer")
        if not run.is_halted:  # else a suspension unwinds the function
            packed = self._answer_type.write(value)
            run.mailbox.answer(self.name, packed, self._answer_type.schema)

    # --- sending ----------------------------------------------------------------------------------

    def send(
        self,
        to: Target,
        value: Sent = None,  # type: ignore[assignment]
        *,
        key: str | None = None,
        start: bool = False,
        queue: str | None = None,
        app: App | None = None,
    ) -> bool:
        """Sends the signal; returns once the cluster has it on disk. Signals with the same `key`
        count once: for a repeat it returns False.

        `to` is a handle, a task's id, or the holder of a unique key: a spec such as
        `order.spec(17)`, or the key itself with its `queue`. `app` says which cluster, if there is
        no handle and the program's apps use several. In a workflow, the send is a step.

        With `start`, the spec is submitted if no task of its unique key takes the signal.

        Raises TypeError if the value does not fit, NotFound, and RequestRefused if the task has
        ended or has closed the signal. A workflow gets a refusal as StepFailed. If it does not
        catch one that may pass, it [waits](talking-reference.md#refused-sends).
        """
        sending = self._sending(to, value, key, start, queue, app)
        if current_workflow.get(None) is not None:
            return send_step(self._name_of_send(blocking_run("send"), to, key), sending.blocking)
        return sending.blocking()

    async def send_async(
        self,
        to: Target,
        value: Sent = None,  # type: ignore[assignment]
        *,
        key: str | None = None,
        start: bool = False,
        queue: str | None = None,
        app: App | None = None,
    ) -> bool:
        """`send` for asyncio code."""
        sending = self._sending(to, value, key, start, queue, app)
        if (run := running_workflow()) is not None:
            return await send_step_async(self._name_of_send(run, to, key), sending.awaited)
        return await sending.awaited()

    def _name_of_send(self, run: Run, to: Target, key: str | None) -> str:
        return _shortened(run.mailbox.in_round(_step_name(f"send {self.name} to", to, key)))

    def spec(
        self,
        to: Target,
        value: Sent = None,  # type: ignore[assignment]
        *,
        key: str | None = None,
        start: bool = False,
        queue: str | None = None,
        app: App | None = None,
    ) -> SignalSpec:
        """The signal as [`outbox.add`](outbox.md) takes it. The arguments are those of `send`."""
        return self._sending(to, value, key, start, queue, app)

    def _sending(
        self,
        to: Target,
        value: Any,
        key: str | None,
        start: bool,
        queue: str | None,
        app: App | None,
    ) -> SignalSpec:
        packed = self._value.packed(value)
        if key is not None:
            check_text(key, "key")
        spec = _to_start(to, start, app)
        addressee = Addressee(to, queue, app, "to")
        size = len(packed) + (0 if addressee.encryption is None else sealed.OVERHEAD)
        run = running_workflow()
        size_max = CONTENT_SIZE_MAX if run is None else step_size_max(run, size)
        self._value.check_size(size, size_max)
        return SignalSpec(addressee, self.name, packed, key, spec)

    # --- asking -----------------------------------------------------------------------------------

    def ask(
        self,
        to: Target,
        value: Sent = None,  # type: ignore[assignment]
        *,
        key: str | None = None,
        start: bool = False,
        timeout: Duration | None = None,
        queue: str | None = None,
        app: App | None = None,
    ) -> Reply:
        """Sends the signal as `send` does, and returns the workflow's answer. A repeat with the
        same `key` gets the same answer. A workflow that asks is suspended until it has one.

        Raises what `send` raises, and NotAnswered if the workflow ends or goes on without
        answering. After `timeout` it raises TimeoutError; the workflow still has the signal.
        So does one that has died: a program gets OutcomeUnknown, and a workflow waits on.
        """
        ask = _Ask(self._sending(to, value, key, start, queue, app), self._answer_type, timeout)
        answer: Reply
        if running_workflow() is None:
            answer = finish(ask.in_place(ask.signal.addressee.blocking_core("ask_async")))
        else:
            run = blocking_run("ask")
            name, timer, waitable = ask.prepare(run, to)
            send_step(name, ask.signal.blocking, timer)
            answer = ask.result(run, name, wait(run, waitable))
        return answer

    async def ask_async(
        self,
        to: Target,
        value: Sent = None,  # type: ignore[assignment]
        *,
        key: str | None = None,
        start: bool = False,
        timeout: Duration | None = None,
        queue: str | None = None,
        app: App | None = None,
    ) -> Reply:
        """`ask` for asyncio code."""
        ask = _Ask(self._sending(to, value, key, start, queue, app), self._answer_type, timeout)
        answer: Reply
        if running_workflow() is None:
            answer = await ask.in_place(ask.signal.addressee.async_core())
        else:
            conductor = conductor_of("ask_async")
            await conductor.check()
            name, timer, waitable = ask.prepare(conductor.run, to)
            await send_step_async(name, ask.signal.awaited, timer)
            answer = ask.result(conductor.run, name, await conductor.wait(waitable))
        return answer


def each(
    *signals: Signal[Any, Any], idle: Duration | None = None
) -> SignalLoop[tuple[Signal[Any, Any], Any]]:
    """`Signal.each` for several kinds: `for signal, value in taskq.each(added, removed)`. The
    signals come in the order in which the cluster has got them, and are closed together."""
    run = workflow_run("each")
    if not all(isinstance(one, Signal) for one in signals):
        raise run.final(TypeError("signals: each argument must be a taskq.Signal"))
    by_name = {one.name: one for one in signals}
    if not 0 < len(signals) == len(by_name) <= CLOSE_COUNT_MAX:
        raise run.final(ValueError(f"signals: must be 1 to {CLOSE_COUNT_MAX}, of different names"))
    kinds = [one._kind for one in signals]
    return SignalLoop(run, kinds, _idle_ms(idle), lambda name, value: (by_name[name], value))


class _Ask:
    """One call of `ask`. In a workflow it is three steps: its key, the send, and a timer that the
    answer ends."""

    def __init__(self, signal: SignalSpec, kind: DeclaredType, timeout: Duration | None) -> None:
        self.signal, self._type, self._timeout = signal, kind, timeout

    async def in_place(self, client: AsyncClient) -> Any:
        answer = await self.signal.ask(client, TimeLimit(self._timeout))
        encryption = self.signal.addressee.encryption
        return self._type.read(opened_answer(encryption, answer.value, answer.task_id, answer.step))

    def prepare(self, run: Run, to: Target) -> tuple[str, Timer, AnswerWait]:
        """The name of the send, its timer, and the wait for that."""
        signal, timeout = self.signal, self._timeout
        if run.is_direct:
            raise RuntimeError("a direct call cannot wait for an answer; submit the workflow")
        ms = DURATION_MS_MAX if timeout is None else max(duration_ms(timeout, "timeout"), 1)
        first = _step_name(ask_step_prefix(signal.name), to, signal.key)
        name = _shortened(run.mailbox.numbered(first, " #"))
        signal.key = signal.key or self._stored_key(run, first, name)
        timer = Timer(note_of(name, "answer"), ms)
        return name, timer, AnswerWait(run, timer.name, signal.name, has_timeout=bool(timeout))

    def _stored_key(self, run: Run, first: str, name: str) -> str:
        """Unlike `step_key`, it stays the same after a redrive. It is stored with a checksum of the
        value. A value may differ in each run, but must not come under another number."""
        checksum, displaced = f"{crc32(self.signal.value):08x}", run.mailbox.displaced_asks
        if (first, checksum) in displaced:
            advice = "Make them in the same order in each run, or give each a key"
            raise run.fail(NoRetry(f"The asks {first!r} have changed their order. {advice}."))
        key, stored = constant(
            run, note_of(name, "key"), str, lambda: f"{run.host.new_uuid()} {checksum}", True
        ).split()
        if stored != checksum:
            displaced.add((first, stored))
        return key

    def result(self, run: Run, name: str, timer: Step) -> Any:
        """If an error kills the workflow, a redrive asks again with the same key. A receiver that
        is a dead child is redriven, too."""
        signal, steps = self.signal.name, [step_of_send(run, name), timer.name]
        if timer.child_id is None:
            raise run.final(TimeoutError(f'the answer to "{signal}" has timed out'), steps)
        if timer.outcome != OK:
            for one in run.history.steps.values():
                if (one.kind, one.child_id, one.outcome) == (CHILD, timer.child_id, timer.outcome):
                    steps.append(one.name)
            raise run.final(not_answered(timer.child_id, signal, timer.error), steps)
        schema = self._type.schema._replace(encryption=self.signal.addressee.encryption)
        answer = timer._replace(name=signal + SEPARATOR + timer.child_name)
        return signal_value(run, timer.name, answer, schema)


class DeclaredType:
    """The type of a signal, an answer or a value. `title` begins the text of its errors."""

    def __init__(self, title: str, annotation: Any) -> None:
        self._title, self.annotation = title, annotation
        self._schema: Schema | None = None

    @property
    def schema(self) -> Schema:
        """Made at the first use: the type may name classes that are defined later."""
        if self._schema is None:
            self._schema = schema_of_type(JSON, self.annotation)
        return self._schema

    def packed(self, value: Any) -> bytes:
        """The JSON of a value. Raises TypeError."""
        schema = self.schema
        try:
            if not schema.shape.converts:
                return schema.write(value, is_exact=False)
            reading = Reading(checks_time=current_workflow.get(None) is None)  # alike in every run
            return reading(partial(schema.write, value, is_exact=False))
        except Mismatch as error:
            raise TypeError(f"{self._title}{problem_of(error)}") from None

    def check_size(self, size: int, size_max: int) -> None:
        """Raises ValueError."""
        if size > size_max:
            raise too_large(f"{self._title} has {size:,} bytes, and may have {size_max:,}")

    def write(self, value: Any) -> bytes:
        """Like `packed`, but a workflow is not retried for its errors."""
        try:
            return self.packed(value)
        except (TypeError, ValueError) as error:
            raise _final(error) from None

    def read(self, packed: bytes) -> Any:
        """The value of that JSON. Raises TypeError."""
        try:
            return Reading(checks_time=False)(self.schema.read, packed, None, {})
        except (Mismatch, ValueError) as error:
            raise TypeError(f"{self._title}{problem_of(error)}") from None


def check_text(text: object, argument: str) -> None:
    """Raises TypeError or ValueError unless the text may be a name or a key."""
    if not isinstance(text, str):
        raise TypeError(f"{argument}: must be a string, not {type(text).__name__}")
    if not is_name(text):
        problem = f"must be 1 to {NAME_SIZE_MAX} printable characters, not {text!r:.250}"
        raise ValueError(f"{argument}: {problem}")


def _to_start(to: Target, start: object, app: App | None) -> TaskSpec[Any] | None:
    if not isinstance(start, bool):
        raise TypeError(f"start: must be True or False, not {type(start).__name__}")
    if not start:
        return None
    if not isinstance(to, TaskSpec):
        raise TypeError(f"to: start=True needs workflow.spec(...), not {type(to).__name__}")
    if to.unique is None:
        raise ValueError(f"to: start=True needs a unique key; give {to.name} the option unique")
    if (task := find_task(app, to.name)) is not None and task.rules.workflow is None:
        raise TypeError(f"to: {to.name} is not a workflow, so it cannot read signals")
    return to


def _idle_ms(idle: Duration | None) -> int | None:
    try:
        return None if idle is None else duration_ms(idle, "idle")
    except (TypeError, ValueError) as error:
        raise _final(error) from None


def _final(error: Exception) -> Exception:
    run = running_workflow()
    return error if run is None else run.final(error)


def _step_name(verb: str, to: Target, key: str | None) -> str:
    if isinstance(child := source_of(to), ChildOfRun):
        whom: object = child.name
    else:
        whom = to.unique if isinstance(to, TaskSpec) else getattr(to, "id", to)
    return _shortened(f"{verb} {whom}" + ("" if key is None else f" as {key}"))


def _shortened(name: str) -> str:
    if len(name) <= NAME_SIZE_MAX:
        return name
    return f"{name[: NAME_SIZE_MAX - 9]} {crc32(name.encode()):08x}"
