"""Defines `taskq.Signal`, a typed message that a program sends to one workflow.

The workflow waits for the signal, and may answer it. `sending.py` delivers signals to the cluster.

A waiting workflow is suspended, and later runs again from the top. Each wait or send in a workflow
is therefore recorded as a named step. Later runs reuse the step's stored result.
"""

from collections.abc import Iterable
from datetime import datetime
from functools import partial
from types import GenericAlias
from typing import TYPE_CHECKING, Any, overload
from zlib import crc32

from taskq.app.apps import find_task
from taskq.app.sending import Addressee, SignalSpec, Target
from taskq.client.asynchronous import AsyncClient
from taskq.client.calls.moment import Duration, duration_ms
from taskq.client.core import finish
from taskq.client.features.talking import TimeLimit, not_answered
from taskq.client.handle import BaseHandle, source_of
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
from taskq.workflows.children import ChildOfRun, named
from taskq.workflows.coroutines.conductor import conductor_of
from taskq.workflows.receiving import AnswerWait, SignalLoop
from taskq.workflows.runs.persistence.results import signal_value
from taskq.workflows.runs.persistence.size_limits import step_size_max, too_large
from taskq.workflows.runs.records.history import CHILD, OK, SIGNAL, WAIT, note_of
from taskq.workflows.runs.records.values import (
    UNSET,
    Schema,
    opened_answer,
    problem_of,
    schema_of_type,
)
from taskq.workflows.runs.run import Run, running_workflow, workflow_run
from taskq.workflows.runs.steps.refused_sends import step_of_send
from taskq.workflows.runs.waiting.mailbox import SignalKind
from taskq.workflows.runs.waiting.waits import Choice
from taskq.workflows.steps import constant, send_step, send_step_async

if TYPE_CHECKING:
    import taskq
else:
    from taskq.loading import root_package as taskq


Timeout = Duration | datetime | None


class Signal[Sent = Any, Reply = Any]:
    """A kind of message that programs can send to workflows.

        approved = taskq.Signal("approved", str)

        approver = approved.wait()      # in the workflow
        approved.send(handle, "Ada")    # in any program

    - `name`: the signal's name.
    - `type`: the type of its value. Values are sent as JSON, and converted like a task's arguments.
    - `answer`: the type of the workflow's answer. Set it to let senders
      [ask](guides/talking.md#update-a-workflow-and-wait-for-its-answer).

    You can send a signal before the workflow waits for it, because the cluster keeps signals until
    the workflow ends. Raises TypeError or ValueError if the name is invalid.
    """

    __module__ = "taskq"
    if not TYPE_CHECKING:
        # At run time, accept any number of type arguments.
        __class_getitem__ = classmethod(GenericAlias)

    @overload
    def __init__(self, name: str, type: type[Sent], *, answer: type[Reply]) -> None: ...
    @overload
    def __init__(self, name: str, type: type[Sent], *, answer: object = ...) -> None: ...
    @overload
    def __init__(self, name: str, type: object = ..., *, answer: type[Reply]) -> None: ...
    @overload
    def __init__(self, name: str, type: object = ..., *, answer: object = ...) -> None: ...

    def __init__(self, name: str, type: object = UNSET, *, answer: object = UNSET) -> None:
        check_text(name, "name")
        if SEPARATOR in name:
            raise ValueError(f"name: must not contain {SEPARATOR!r}, as {name!r} does")
        self.name = name
        self._value = DeclaredType(f"signal {name}: the value", type)
        self._answer: DeclaredType | None = None
        if answer is not UNSET:
            self._answer = DeclaredType(f"signal {name}: the answer", answer)

    def __getstate__(self) -> dict[str, Any]:
        """Returns the state for pickling, with the annotation in place of the value's converter."""
        return {**vars(self), "_value": None, "_type": self._value.annotation}

    def __setstate__(self, state: dict[str, Any]) -> None:
        value = Signal(state["name"], state["_type"])._value
        vars(self).update(state, _value=value)

    def __repr__(self) -> str:
        return f"<Signal {self.name}>"

    @property
    def _kind(self) -> SignalKind:
        has_answer = self._answer is not None
        return SignalKind(self.name, self._value.schema, has_answer)

    @property
    def _answer_type(self) -> DeclaredType:
        if self._answer is None:
            advice = f"declare its type, as in Signal({self.name!r}, ..., answer=int)"
            raise _without_retry(TypeError(f"signal {self.name}: it has no answer; {advice}"))
        return self._answer

    # --- waiting ----------------------------------------------------------------------------------

    @overload
    def wait(self, *, timeout: Timeout = None, name: str | None = None) -> Sent: ...
    @overload
    def wait[H: BaseHandle[Any]](
        self, *handles: H, timeout: Timeout = None, name: str | None = None
    ) -> Sent | H: ...

    def wait(self, *handles: Any, timeout: Timeout = None, name: str | None = None) -> Any:
        """Waits in a workflow for the next unread signal of this kind, and returns its value.

        - `handles`: handles of the workflow's children. If one of these children ends before a
          signal arrives, its handle is returned instead.
        - `timeout`: how long to wait, or until when. By default there is no limit.
        - `name`: the name of the step that records the wait. The default is the signal's name.

        Raises TimeoutError after the timeout, and CancelRequested if the workflow is cancelled.
        """
        run = blocking_run("wait")
        children = named(run, handles) if handles else {}
        kind, value = wait(run, self._choice(run, children, timeout, name))
        if kind == SIGNAL:
            return self._received(run, *value)  # `value` is `(step, decoded_value)`.
        return children[value]  # `value` is the name of the child's step.

    @overload
    async def wait_async(self, *, timeout: Timeout = None, name: str | None = None) -> Sent: ...
    @overload
    async def wait_async[H: BaseHandle[Any]](
        self, *handles: H, timeout: Timeout = None, name: str | None = None
    ) -> Sent | H: ...

    async def wait_async(
        self, *handles: Any, timeout: Timeout = None, name: str | None = None
    ) -> Any:
        """The async version of `wait`."""
        # The conductor schedules the coroutines of an async workflow. If the run has halted, for
        # example to be suspended, this coroutine must not continue.
        conductor = conductor_of("wait_async")
        await conductor.stop_if_halted()
        children = named(conductor.run, handles)
        kind, value = await conductor.wait(self._choice(conductor.run, children, timeout, name))
        if kind == SIGNAL:
            return self._received(conductor.run, *value)
        return children[value]

    def _choice(
        self, run: Run, children: Iterable[str], timeout: Timeout, name: str | None
    ) -> Choice:
        """Returns a wait for this signal, a child's end or the timeout, whichever comes first."""
        step_name = self.name if name is None else name
        return Choice(run, step_name, WAIT, tuple(children), timeout, self._kind)

    def _received(self, run: Run, signal: Step, value: Any) -> Any:
        """Records that the workflow has read a signal, and returns the signal's value."""
        run.mailbox.received(signal, self._kind)
        return value

    def each(self, *, idle: Duration | None = None) -> SignalLoop[Sent]:
        """Iterates in a workflow over the values of all signals of this kind, in order.

            for item in added.each(idle=3600):
                cart.append(item)

        Use it with `for` or `async for`. The steps that record the waits are named automatically.

        - `idle`: end the loop when no signal has arrived for this long. By default it never ends.

        Once the loop has ended this way, the signal is *closed*: the workflow accepts no more
        signals of this kind until it restarts. Raises CancelRequested if the workflow is cancelled.
        """
        return SignalLoop(
            workflow_run("each"), [self._kind], _idle_ms(idle), lambda _, value: value
        )

    def answer(self, value: Reply = None) -> None:  # type: ignore[assignment]
        """Answers the signal of this kind that the workflow has read most recently.

        - `value`: the answer, which must match the signal's `answer` type.

        The answer is stored together with the workflow's next step, wait or end. This method does
        not block, so it needs no async version.

        Raises TypeError or ValueError for an invalid value, and RuntimeError if no signal awaits an
        answer.
        """
        run = workflow_run("answer")
        # Ignore calls from `finally` blocks that run because the workflow is being suspended.
        if not run.is_halted:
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
        app: taskq.App | None = None,
    ) -> bool:
        """Sends the signal to a workflow, and waits until the cluster has it on disk.

        - `to`: a handle, a task's id, a unique key, or a spec such as `order.spec(17)`. A unique
          key or a spec selects the task that holds that unique key.
        - `value`: the value to send.
        - `key`: identifies this signal. Later signals with the same key are ignored.
        - `start`: start the workflow if no task with its unique key can receive the signal. `to`
          must then be a spec.
        - `queue`: the task's queue, if `to` is a unique key.
        - `app`: selects the cluster, if `to` is not a handle and the program uses several clusters.

        Returns True, or False if the signal was a duplicate.

        Raises TypeError if the value does not match the signal's type, and NotFound if the task
        does not exist. Raises RequestRefused if the task has ended or has closed the signal.

        Inside a workflow, the send is a step, and a refusal raises StepFailed. If the refusal is
        temporary and is not caught, the workflow [waits](reference/talking.md#refused-sends) and
        sends again.
        """
        signal = self._build_spec(to, value, key, start, queue, app)
        if current_workflow.get(None) is not None:
            return send_step(self._name_of_send(blocking_run("send"), to, key), signal.blocking)
        return signal.blocking()

    async def send_async(
        self,
        to: Target,
        value: Sent = None,  # type: ignore[assignment]
        *,
        key: str | None = None,
        start: bool = False,
        queue: str | None = None,
        app: taskq.App | None = None,
    ) -> bool:
        """The async version of `send`."""
        signal = self._build_spec(to, value, key, start, queue, app)
        run = running_workflow()
        if run is not None:
            return await send_step_async(self._name_of_send(run, to, key), signal.awaited)
        return await signal.awaited()

    def _name_of_send(self, run: Run, to: Target, key: str | None) -> str:
        """Returns the step name for a send. In an `each` loop, repeated names get a number."""
        name = _step_name(f"send {self.name} to", to, key)
        return _shortened(run.mailbox.in_round(name))

    def spec(
        self,
        to: Target,
        value: Sent = None,  # type: ignore[assignment]
        *,
        key: str | None = None,
        start: bool = False,
        queue: str | None = None,
        app: taskq.App | None = None,
    ) -> SignalSpec:
        """Returns an unsent signal for [`outbox.add`](guides/outbox.md).

        It takes the arguments of `send`.
        """
        return self._build_spec(to, value, key, start, queue, app)

    def _build_spec(
        self,
        to: Target,
        value: object,
        key: str | None,
        start: bool,
        queue: str | None,
        app: taskq.App | None,
    ) -> SignalSpec:
        """Validates the arguments of a send, and returns the serialized signal."""
        packed = self._value.packed(value)
        if key is not None:
            check_text(key, "key")
        spec = _workflow_to_start(to, start, app)
        addressee = Addressee(to, queue, app, "to")
        size = len(packed)
        if addressee.encryption is not None:
            size += sealed.OVERHEAD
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
        app: taskq.App | None = None,
    ) -> Reply:
        """Sends the signal, waits for the workflow's answer, and returns it.

            add = taskq.Signal("add", str, answer=int)
            item_count = add.ask(cart_handle, "tea", timeout=5)

        - `timeout`: how long to wait for the answer. By default there is no limit.

        The other arguments are the same as for `send`. Asking again with the same `key` returns the
        same answer. If the caller is a workflow, it is suspended while it waits.

        In addition to the errors of `send`, it raises:

        - NotAnswered, if the receiver ends or continues without answering.
        - TimeoutError, after `timeout`. The receiver still has the signal.
        - OutcomeUnknown, if the receiver has failed permanently. It keeps the signal, and may
          answer after a redrive. A calling workflow keeps waiting instead of getting this error.
        """
        ask = _Ask(self._build_spec(to, value, key, start, queue, app), self._answer_type, timeout)
        answer: Reply
        if running_workflow() is None:
            answer = finish(ask.outside_workflow(ask.signal.addressee.blocking_core("ask_async")))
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
        app: taskq.App | None = None,
    ) -> Reply:
        """The async version of `ask`."""
        ask = _Ask(self._build_spec(to, value, key, start, queue, app), self._answer_type, timeout)
        answer: Reply
        if running_workflow() is None:
            answer = await ask.outside_workflow(ask.signal.addressee.async_core())
        else:
            conductor = conductor_of("ask_async")
            await conductor.stop_if_halted()
            name, timer, waitable = ask.prepare(conductor.run, to)
            await send_step_async(name, ask.signal.awaited, timer)
            answer = ask.result(conductor.run, name, await conductor.wait(waitable))
        return answer


def each(
    *signals: Signal[Any, Any], idle: Duration | None = None, timeout: Timeout = None
) -> SignalLoop[tuple[Signal[Any, Any], Any]]:
    """Iterates in a workflow over several kinds of signal, and yields `(signal, value)` pairs.

        for signal, value in taskq.each(added, removed): ...

    - `signals`: the `Signal` objects, which must have different names.
    - `idle`: as in `Signal.each`. When the loop ends, all these signals are closed together.
    - `timeout`: how long the whole loop may last, or until when. By default there is no limit.

    Signals are yielded in the order in which the cluster received them. After the timeout, the loop
    yields the signals that arrived in time, and then raises TimeoutError. The signals stay open.

    Raises TypeError or ValueError for invalid arguments.
    """
    run = workflow_run("each")
    if not all(isinstance(signal, Signal) for signal in signals):
        raise run.final(TypeError("signals: each argument must be a taskq.Signal"))
    by_name = {signal.name: signal for signal in signals}
    has_duplicates = len(by_name) != len(signals)
    if has_duplicates or not 1 <= len(signals) <= CLOSE_COUNT_MAX:
        raise run.final(ValueError(f"signals: must be 1 to {CLOSE_COUNT_MAX}, of different names"))
    kinds = [signal._kind for signal in signals]
    return SignalLoop(
        run, kinds, _idle_ms(idle), lambda name, value: (by_name[name], value), timeout
    )


class _Ask:
    """One call of `Signal.ask`.

    In a workflow, an ask consists of three steps. The first stores the signal's key, and the second
    sends the signal. The third is a timer, which ends at the timeout or when the answer arrives.
    The cluster stores the answer in that timer.
    """

    def __init__(
        self, signal: SignalSpec, answer_type: DeclaredType, timeout: Duration | None
    ) -> None:
        self.signal = signal
        self._type = answer_type
        self._timeout = timeout

    async def outside_workflow(self, client: AsyncClient) -> Any:
        """Sends the signal and returns the answer, for a caller that is not a workflow."""
        answer = await self.signal.ask(client, TimeLimit(self._timeout))
        encryption = self.signal.addressee.encryption
        return self._type.read(opened_answer(encryption, answer.value, answer.task_id, answer.step))

    def prepare(self, run: Run, to: Target) -> tuple[str, Timer, AnswerWait]:
        """Returns the name of the send step, the timer, and a wait for that timer."""
        signal = self.signal
        timeout = self._timeout
        if run.is_direct:
            raise RuntimeError("a direct call cannot wait for an answer; submit the workflow")
        # The timer will hold the answer, so even an ask without a timeout needs a timer.
        timeout_ms = DURATION_MS_MAX
        if timeout is not None:
            # Use at least 1 ms, because a timer of 0 ms would end as soon as it is stored.
            timeout_ms = max(duration_ms(timeout, "timeout"), 1)
        base_name = _step_name(ask_step_prefix(signal.name), to, signal.key)
        # Repeated asks get a numbered suffix, such as " #2".
        name = _shortened(run.mailbox.numbered(base_name, " #"))
        signal.key = signal.key or self._stored_key(run, base_name, name)
        # `note_of` derives the name of an auxiliary step from the name of the send step.
        timer = Timer(note_of(name, "answer"), timeout_ms)
        return name, timer, AnswerWait(run, timer.name, signal.name, has_timeout=bool(timeout))

    def _stored_key(self, run: Run, base_name: str, name: str) -> str:
        """Returns a random signal key, which is stored so that it survives even a redrive.

        Asks with the same `base_name` are numbered in the order in which they are made. If that
        order changed between runs, the asks would get each other's answers. To detect this, each
        key is stored with a checksum of the signal's value.

        For example, suppose that the first run asks with the value A, and then with B.

        - A later run may ask with C and then B, because a value is allowed to change.
        - A later run that asks with B and then A fails, because A has moved to a later ask.
        """
        checksum = f"{crc32(self.signal.value):08x}"
        # The stored checksums of the asks whose value has changed in this run.
        displaced = run.mailbox.displaced_asks
        if (base_name, checksum) in displaced:
            advice = "Make them in the same order in each run, or give each a key"
            raise run.fail(NoRetry(f"The asks {base_name!r} have changed their order. {advice}."))
        # Only the first run calls the lambda. Later runs get the stored text.
        stored = constant(
            run,
            note_of(name, "key"),
            str,
            lambda: f"{run.host.new_uuid()} {checksum}",
            is_checked=True,
        )
        key, stored_checksum = stored.split()
        if stored_checksum != checksum:
            displaced.add((base_name, stored_checksum))
        return key

    def result(self, run: Run, name: str, timer: Step) -> Any:
        """Returns the answer in the finished `timer` step, or raises TimeoutError or NotAnswered.

        If the error makes the workflow fail, a redrive asks again with the same key. If the
        receiver is a failed child of the workflow, that child is redriven too.
        """
        signal_name = self.signal.name
        steps_to_redo = [step_of_send(run, name), timer.name]
        # The cluster reuses the timer's fields `child_id` and `child_name` to identify the receiver
        # and the signal. `child_id` is None if the timer has simply expired.
        if timer.child_id is None:
            raise run.final(
                TimeoutError(f'the answer to "{signal_name}" has timed out'), steps_to_redo
            )
        if timer.outcome != OK:
            # If the receiver is a child whose failure has ended this ask, redo that child too.
            for step in run.history.steps.values():
                is_receiver = step.kind == CHILD and step.child_id == timer.child_id
                if is_receiver and step.outcome == timer.outcome:
                    steps_to_redo.append(step.name)
            raise run.final(not_answered(timer.child_id, signal_name, timer.error), steps_to_redo)
        schema = self._type.schema._replace(encryption=self.signal.addressee.encryption)
        # Decrypting the answer requires the name under which the receiver stores the signal.
        answer = timer._replace(name=signal_name + SEPARATOR + timer.child_name)
        return signal_value(run, timer.name, answer, schema)


class DeclaredType:
    """Serializes the values of one type, for a `Signal`, its answer, or a `taskq.Value`.

    `title` is the prefix of error messages.
    """

    def __init__(self, title: str, annotation: object) -> None:
        self._title = title
        self.annotation = object if annotation is UNSET else annotation
        self._schema: Schema | None = None

    @property
    def schema(self) -> Schema:
        """The type's converter. It is built lazily to allow for forward references."""
        if self._schema is None:
            self._schema = schema_of_type(JSON, self.annotation)
        return self._schema

    def packed(self, value: object) -> bytes:
        """Returns a value as JSON. Raises TypeError if it does not match the type."""
        schema = self.schema
        try:
            if not schema.shape.converts:
                return schema.write(value, is_exact=False)
            # A check such as "the date must be in the future" could pass now, but fail when a
            # workflow repeats this call in a later run. So workflows skip such checks.
            is_outside_workflow = current_workflow.get(None) is None
            reading = Reading(checks_time=is_outside_workflow)
            return reading(partial(schema.write, value, is_exact=False))
        except Mismatch as error:
            raise TypeError(f"{self._title}{problem_of(error)}") from None

    def check_size(self, size: int, size_max: int) -> None:
        """Raises ValueError if `size` exceeds `size_max`."""
        if size > size_max:
            raise too_large(f"{self._title} has {size:,} bytes, and may have {size_max:,}")

    def write(self, value: object) -> bytes:
        """Like `packed`, but an error fails the calling workflow without a retry."""
        try:
            return self.packed(value)
        except (TypeError, ValueError) as error:
            raise _without_retry(error) from None

    def read(self, packed: bytes) -> Any:
        """Converts JSON to a value. Raises TypeError if it does not match the type."""
        try:
            reading = Reading(checks_time=False)
            # The last two arguments are a cache key and a cache, which are not needed here.
            return reading(self.schema.read, packed, None, {})
        except (Mismatch, ValueError) as error:
            raise TypeError(f"{self._title}{problem_of(error)}") from None


def check_text(text: object, argument: str) -> None:
    """Raises TypeError or ValueError unless `text` is valid as a name or a signal's key."""
    if not isinstance(text, str):
        raise TypeError(f"{argument}: must be a string, not {type(text).__name__}")
    if not is_name(text):
        problem = f"must be 1 to {NAME_SIZE_MAX} printable characters, not {text!r:.250}"
        raise ValueError(f"{argument}: {problem}")


def _workflow_to_start(to: Target, start: object, app: taskq.App | None) -> TaskSpec[Any] | None:
    """Validates the argument `start`. Returns the spec to submit, or None if `start` is False."""
    if not isinstance(start, bool):
        raise TypeError(f"start: must be True or False, not {type(start).__name__}")
    if not start:
        return None
    if not isinstance(to, TaskSpec):
        raise TypeError(f"to: start=True needs workflow.spec(...), not {type(to).__name__}")
    if to.unique is None:
        raise ValueError(f"to: start=True needs a unique key; give {to.name} the option unique")
    task = find_task(app, to.name)
    if task is not None and task.rules.workflow is None:
        raise TypeError(f"to: {to.name} is not a workflow, so it cannot read signals")
    return to


def _idle_ms(idle: Duration | None) -> int | None:
    try:
        return None if idle is None else duration_ms(idle, "idle")
    except (TypeError, ValueError) as error:
        raise _without_retry(error) from None


def _without_retry(error: Exception) -> Exception:
    """Returns `error`, marked so that it does not cause a retry of the running workflow."""
    run = running_workflow()
    return error if run is None else run.final(error)


def _step_name(verb: str, to: Target, key: str | None) -> str:
    """Returns a step name such as "send approved to order-17"."""
    source = source_of(to)
    receiver: object
    if isinstance(source, ChildOfRun):
        receiver = source.name
    elif isinstance(to, TaskSpec):
        receiver = to.unique
    else:
        receiver = getattr(to, "id", to)
    name = f"{verb} {receiver}"
    if key is not None:
        name += f" as {key}"
    return _shortened(name)


def _shortened(name: str) -> str:
    """Truncates a step name that is too long. An appended checksum keeps such names distinct."""
    if len(name) <= NAME_SIZE_MAX:
        return name
    suffix = f" {crc32(name.encode()):08x}"
    return name[: NAME_SIZE_MAX - len(suffix)] + suffix
