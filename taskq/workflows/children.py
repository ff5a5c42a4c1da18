"""Children: tasks whose ends are steps of a workflow. `gather` and `first` wait for several."""

from __future__ import annotations

import json
import logging
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from datetime import datetime
from hashlib import blake2b
from operator import attrgetter
from typing import Any, Literal, TypeVar, overload
from uuid import UUID
from zlib import crc32

from taskq.client.calls.moment import Duration
from taskq.client.core import Core, blocks
from taskq.client.handle import BaseHandle, Source, source_of
from taskq.client.identifier import new_task_id
from taskq.client.runtime.current_run import current_workflow
from taskq.client.submission import TaskSpec, call_of
from taskq.client.submitting.options import DELAYS
from taskq.client.views import CancelStatus
from taskq.errors import InvalidRequest, TaskCancelled, TaskError, TaskExpired, TaskFailed
from taskq.limits import HEADER_COUNT_MAX, UNKNOWN_TASK
from taskq.messages.flow import NewTask
from taskq.messages.steps import (
    KEY_HEADER,
    SEPARATOR,
    SHIELDED_HEADER,
    STEP_COUNT_MAX,
    VALUE_SIZE_MAX,
    Child,
    Step,
    StepOutcome,
    StepResult,
)
from taskq.messages.undos import BEFORE_UNDOS_HEADER
from taskq.results import TaskState
from taskq.telemetry.points import sending
from taskq.text.step_text import child_origin
from taskq.warning import warn_once
from taskq.workflows.blocking import blocking_run, exchange, wait
from taskq.workflows.coroutines.conductor import conductor_for, conductor_of
from taskq.workflows.runs.digests import describe_call
from taskq.workflows.runs.errors import Suspended
from taskq.workflows.runs.history import CHILD, FIRST, GATHER, NOTE, OK, note_of
from taskq.workflows.runs.results import result_value
from taskq.workflows.runs.run import Run, workflow_run
from taskq.workflows.runs.values import Schema
from taskq.workflows.runs.waits import Children, Choice

# Bytes of the digest of a child: of its arguments, and with its options.
_CALL_SIZE, _DIGEST_SIZE = 8, 12
_STATES = {"cancelled": TaskState.CANCELLED, "expired": TaskState.EXPIRED}
_STATES |= dict.fromkeys(("failed", "refused"), TaskState.DEAD)

_log = logging.getLogger("taskq.worker")

R = TypeVar("R")
H = TypeVar("H", bound=BaseHandle[Any])


def start(
    run: Run,
    specs: dict[str, TaskSpec[Any]],
    *,
    is_shielded: bool = False,
    key_names: Mapping[str, str] | None = None,
) -> list[bytes]:
    """Makes children under these names, which the run has taken, and returns their ids. They are
    submitted with the run's next command.

    Their idempotency keys are derived from their names, or from what `key_names` has for those.
    """
    if run.is_alone:  # else a branch may yet reach the patch
        run.steps.check_way(next(iter(specs)))
    run.undos.check_swallowed_cancel()
    if run.undos.ending is not None:
        raise Suspended
    repeatable, schema_of = run.codec.repeatable, run.definition.schema_of
    try:
        commands = [repeatable(spec, name, schema_of).command() for name, spec in specs.items()]
    except (TypeError, ValueError, InvalidRequest) as error:
        raise run.final(error) from None
    children = []
    for (name, spec), command in zip(specs.items(), commands, strict=True):
        task = NewTask(*command)
        if is_shielded:
            task = _with_header(task, SHIELDED_HEADER, "1")
        if not spec.task_id:
            if run.host.new_id is not new_task_id:
                task = task._replace(id=run.host.new_id())
            task = with_key(run, task, name, key_names[name] if key_names else name)
        if run.undos.may_follow:
            task = _with_header(task, BEFORE_UNDOS_HEADER, "1")
        children.append(Child(name, task))
    submit_children(run, children)
    return [child.task.id or b"" for child in children]


def submit_children(run: Run, children: Sequence[Child]) -> None:
    """Adds children to the run's next command."""
    tasks = [child.task for child in children]
    with sending(tasks, run.context.name, of_children=True) as sent:
        for child, task in zip(children, sent.commands, strict=True):
            run.exchange.pending.add_child(Child(child.name, task))
    run.exchange.has_urgent = True


def with_key(run: Run, task: NewTask, step: str, name: str) -> NewTask:
    """Gives the child of a step the idempotency key for `name`. Its id would not do, because a
    workflow that is restored from a backup draws that again."""
    if step in run.history.dropped and run.definition.is_workflow(task.name):
        # The dead child is redriven with its own key, unless it is gone. Then this one begins anew,
        # and must not reuse the keys of work that was undone.
        name = f"{name} in generation {run.history.generation}"
    difference = run.key_of(name).int ^ int.from_bytes(task.id or b"")
    return _with_header(task, KEY_HEADER, f"{difference:032x}")


def _with_header(task: NewTask, name: str, value: str) -> NewTask:
    if len(task.headers) >= HEADER_COUNT_MAX:
        return task
    return task._replace(headers={**task.headers, name: value})


def step_of(run: Run, task: str) -> str:
    """The step of a child that is named after its task. If that has moved to another module since
    the child was made at this place, it is the old name, unless no worker knew that any more."""
    if task in run.steps.moved_tasks:
        return run.steps.moved_tasks[task]
    if task not in run.history.steps and task not in run.steps.used:
        for stored in run.steps.unreached():
            has_run = not stored.error.startswith(UNKNOWN_TASK)
            is_here = stored.made > run.steps.position
            if (
                stored.name == stored.child_name
                and has_run
                and _has_moved(run, stored.name, task, is_here)
            ):
                run.steps.moved_tasks[task] = stored.name
                return stored.name
    return task


def _has_moved(run: Run, old: str, new: str, is_here: bool = True) -> bool:
    """Whether a child of the task `old` stands for one of `new`. Warns if their names are alike."""
    if _function_of(old) != _function_of(new):
        return False
    has_moved = is_here and run.definition.has_replaced(new, old)
    text = f"The workflow {run.context.name} submits {new} where it has submitted {old}."
    if has_moved:
        warn_once(_log, f"{text} The task has moved, so its child is not made again.")
    else:
        advice = f"If they do the same work, write .options(step={old!r})."
        warn_once(_log, f"{text} They count as different tasks. {advice}")
    return has_moved


def _function_of(task: str) -> str:
    return task.rpartition(".")[2]


def id_of(stored: Step) -> bytes:
    """The id of a stored child. One that was refused has none, and gets an id that no task has."""
    return stored.child_id or stored.made.to_bytes(16)


def error_of(stored: Step) -> TaskError | None:
    """The exception for a child that has ended without a value."""
    if stored.outcome == OK:
        return None
    task_id, child = str(UUID(bytes=id_of(stored))), f"the child {stored.name!r}"
    match stored.outcome:
        case StepOutcome.CANCELLED:
            return TaskCancelled(task_id, stored.error or f"{child} was cancelled")
        case StepOutcome.EXPIRED:
            return TaskExpired(task_id, stored.error or f"the TTL of {child} has ended")
        case StepOutcome.REFUSED:
            return TaskFailed(task_id, f"{child} was refused: {stored.error} [{stored.error_type}]")
        case StepOutcome.TOO_LARGE:
            limit = f"one result may have {VALUE_SIZE_MAX:,} bytes"
            return TaskFailed(
                task_id, f"the result of {child} is too large: {stored.error or limit}"
            )
    error = TaskFailed(task_id, stored.error or f"{child} is dead")
    if stored.error:
        error.add_note(child_origin(stored.name))
    return error


def result_of(run: Run, stored: Step, schema: Schema) -> Any:
    """What a child that has ended returns or raises."""
    if stored.outcome != OK and (error := error_of(stored)) is not None:
        run.redrive.wait_ended([stored.name])
        raise run.final(error, (stored.name,))
    return None if stored.value is None else result_value(run, stored, schema)


# --- gather ---------------------------------------------------------------------------------------


@overload
def gather(
    name: str, specs: Iterable[TaskSpec[R]], *, errors: Literal["raise"] = "raise"
) -> list[R]: ...
@overload
def gather(
    name: str, specs: Iterable[TaskSpec[R]], *, errors: Literal["return"]
) -> list[R | TaskError]: ...


def gather(name: str, specs: Iterable[TaskSpec[Any]], *, errors: str = "raise") -> list[Any]:
    """Runs a child for each `Task.spec`, waits for all, and returns their results in that order.

    Then it raises the first error of the list: TaskFailed, TaskCancelled or TaskExpired. With
    `errors="return"`, errors stand in the list instead. Every run must pass the same specs, in
    any order. Raises CancelRequested.
    """
    run = blocking_run("gather")
    gathering = _Gathering(run, name, specs, errors)
    gathering.start()
    return gathering.results(wait(run, gathering.waitable)) if gathering.specs else []


@overload
async def gather_async(
    name: str, specs: Iterable[TaskSpec[R]], *, errors: Literal["raise"] = "raise"
) -> list[R]: ...
@overload
async def gather_async(
    name: str, specs: Iterable[TaskSpec[R]], *, errors: Literal["return"]
) -> list[R | TaskError]: ...


async def gather_async(
    name: str, specs: Iterable[TaskSpec[Any]], *, errors: str = "raise"
) -> list[Any]:
    """`gather` for coroutines."""
    conductor = conductor_of("gather_async")

    gathering = _Gathering(conductor.run, name, specs, errors)

    async def make() -> None:
        gathering.start()

    await conductor.pauses.submit(gathering.name, make)
    return gathering.results(await conductor.wait(gathering.waitable)) if gathering.specs else []


class _Gathering:
    """One call of `gather`."""

    def __init__(self, run: Run, name: str, specs: Iterable[Any], errors: str) -> None:
        self._run, self._raises = run, errors == "raise"
        self.specs = list(specs)
        if errors not in ("raise", "return"):
            raise run.final(ValueError(f'errors: must be "raise" or "return", not {errors!r}'))
        for spec in self.specs:
            if not isinstance(spec, TaskSpec):
                problem = f"must be made by task.spec(...), not {type(spec).__name__}"
                raise run.final(TypeError(f"specs: {problem}"))
        self._digests = [_digest_of(run, spec) for spec in self.specs]
        calls = sorted(digest[:_CALL_SIZE] for digest in self._digests)
        self.name = run.names.take(name, b"".join(calls))

    def start(self) -> None:
        """Starts those children that are not stored."""
        run = self._run
        name = self.name
        stored = run.steps.use(name, GATHER, True)
        children = ((one.name, any(attrgetter(*DELAYS)(one))) for one in self.specs)
        is_shielded = run.cancel.spares_children(name, children)
        count = len(self.specs)
        digests = self._digests if count > 1 else []
        if stored is not None and (before := json.loads(stored.value or b"")["children"]) != count:
            raise run.steps.changed(name, f"has gathered {before} children, but now has {count}")
        places = (stored and _places(run, name, digests)) or range(count)
        names = [f"{name}{SEPARATOR}{place}" for place in places]
        if missing := self._missing(name, names):
            run.cancel.check(name, is_shielded=is_shielded)
        if stored is None:
            self._store(name, digests)
        if missing:
            start(run, missing, is_shielded=is_shielded, key_names=self._key_names(names))
        self.waitable = Children(name, name, names)

    def _key_names(self, names: Sequence[str]) -> dict[str, str]:
        """Names each child after its call. Its place would not do for an idempotency key, because
        specs may come in another order after a restore from a backup."""
        counts: Counter[str] = Counter()
        key_names = {}
        for name, spec in zip(names, self.specs, strict=True):
            call = identify_call(self._run, spec)
            counts[call] += 1
            key_names[name] = f"{self.name}{SEPARATOR}{call} {counts[call]}"
        return key_names

    def _missing(self, name: str, names: Sequence[str]) -> dict[str, TaskSpec[Any]]:
        run, missing = self._run, {}
        for one, spec in zip(names, self.specs, strict=True):
            if (child := run.steps.use(one, CHILD, True)) is None:
                missing[one] = spec
            elif child.child_name != spec.name and not _has_moved(run, child.child_name, spec.name):
                tasks = f"other tasks: {spec.name} in place of {child.child_name}"
                raise run.steps.changed(
                    name, f"has gathered {len(names)} children, but now has {tasks}"
                )
        return missing

    def _store(self, name: str, digests: list[bytes]) -> None:
        run, pending = self._run, self._run.exchange.pending
        checksum = crc32("\n".join([spec.name for spec in self.specs]).encode())
        summary = {"children": len(self.specs), "names": f"{checksum:08x}"}  # 0.3.0 compares it
        pending.add_result(StepResult(name, GATHER, json.dumps(summary).encode()))
        if len(set(digests)) > 1 and len(run.steps.used) < STEP_COUNT_MAX:
            pending.add_result(
                run.codec.result(note_of(name, "arguments"), NOTE, b"".join(digests))
            )

    def results(self, steps: Sequence[Step]) -> list[Any]:
        run = self._run
        failed = [step.name for step in steps if step.outcome != OK]
        run.redrive.wait_ended(failed)
        results: list[Any] = []
        for step, spec in zip(steps, self.specs, strict=True):
            if (error := error_of(step)) is not None:
                results.append(run.final(error, failed))
                if self._raises:
                    raise error
                continue
            results.append(result_of(run, step, run.definition.schema_of(spec)))
        return results


def identify_call(run: Run, spec: TaskSpec[Any]) -> str:
    """Returns a text that is the same for the same call in every run. Like the digest of a step, it
    ignores fields with generated defaults, and fields that a deploy has added."""
    call = call_of(spec)
    arguments = _repeatable_payload(run, spec) if call is None else describe_call(None, *call)
    return f"{_function_of(spec.name)} {run.codec.digest(arguments):x}"


def _repeatable_payload(run: Run, spec: TaskSpec[Any]) -> bytes:
    return run.codec.repeatable(spec, "", run.definition.schema_of).payload


def _digest_of(run: Run, spec: TaskSpec[Any]) -> bytes:
    """Returns the digest of a child's function and payload, followed by that of the options that
    may tell equal calls apart. That of an encrypted task tells nothing of its arguments."""
    call = _function_of(spec.name).encode() + b"\0" + _repeatable_payload(run, spec)
    options = repr((spec.queue, spec.headers, spec.lane, spec.unique)).encode()
    return blake2b(call, digest_size=_CALL_SIZE).digest() + crc32(options).to_bytes(4)


def _places(run: Run, name: str, digests: list[bytes]) -> list[int] | None:
    """For each spec of a stored `gather`, the place of its child; None if that is its own place.

    The order of specs may differ between runs, for example if they come from a set. Specs take the
    children with the same arguments and options, then those with the same arguments, and then
    those that are left. Equal ones do so in order.
    """
    note = run.history.steps.get(note_of(name, "arguments"))
    packed = b"" if note is None else run.steps.value(note, Schema(None))
    if packed == b"".join(digests) or (note is None and len(set(digests)) < 2):
        return None
    found: list[int | None] = [None] * len(digests)
    left = list(reversed(range(len(digests))))
    for size in (_DIGEST_SIZE, _CALL_SIZE):
        free: dict[bytes, list[int]] = {}
        for place in left:
            start = place * _DIGEST_SIZE
            free.setdefault(packed[start : start + size], []).append(place)
        for index, digest in enumerate(digests):
            if found[index] is None and (places := free.get(digest[:size])):
                found[index] = places.pop()
        left = sorted((place for places in free.values() for place in places), reverse=True)
    if any(f"{name}{SEPARATOR}{place}" in run.history.steps for place in left):
        why = "were made by an earlier version" if note is None else "had other arguments"
        text = (
            f"The children of {name!r} in the workflow {run.context.name} {why}, so their results "
            "are matched to the specs by position. That is wrong if the order of specs varies."
        )
        warn_once(_log, text, (run.context.name, why))
    return [left.pop() if place is None else place for place in found]


# --- first ----------------------------------------------------------------------------------------


def first(name: str, *handles: H, timeout: Duration | datetime | None = None) -> H:
    """Waits until one of these children has ended, in whatever way, and returns its handle. The
    others go on. A coroutine may call it while it has no asyncio tasks of its own.

    Raises TimeoutError and CancelRequested.
    """
    conductor = conductor_for(workflow_run("first"))
    run = conductor.run if conductor and conductor.is_alone else blocking_run("first")
    by_name = named(run, handles, at_least=1)
    waitable = Choice(run, name, FIRST, list(by_name), timeout)
    _, winner = (
        conductor.wait_alone(waitable) if conductor and not run.is_direct else wait(run, waitable)
    )
    return by_name[winner]


async def first_async(name: str, *handles: H, timeout: Duration | datetime | None = None) -> H:
    """`first` for coroutines."""
    conductor = conductor_of("first_async")
    await conductor.check()
    run = conductor.run
    by_name = named(run, handles, at_least=1)
    return by_name[(await conductor.wait(Choice(run, name, FIRST, list(by_name), timeout)))[1]]


def named(run: Run, handles: Sequence[H], at_least: int = 0) -> dict[str, H]:
    """Handles of the run's children by the names of their steps."""
    if len(handles) < at_least:
        raise run.final(TypeError("handles: pass at least one"))
    by_name = {}
    for handle in handles:
        child = source_of(handle)
        if not isinstance(child, ChildOfRun) or child.run is not run:
            problem = f"must come from a submit in this workflow, not {handle!r:.80}"
            raise run.final(TypeError(f"handles: {problem}"))
        by_name[child.name] = handle
    return by_name


class ChildOfRun(Source):
    """The source of a child's handle. In the code of its parent, the run has the result. Elsewhere
    the child is a task like any other."""

    __slots__ = ("_wait_count", "name", "run", "schema")

    def __init__(self, run: Run, name: str, schema: Schema, task_id: bytes) -> None:
        self._task_id, self._joined = task_id, False
        self.run, self.name, self.schema = run, name, schema
        self._wait_count = 0

    @property
    def task_id(self) -> bytes:
        if self.run.is_direct:
            raise RuntimeError("the child of a direct call is not in a cluster")
        return self._task_id

    @property
    def is_in_parent(self) -> bool:
        """Whether the caller is the code of the workflow that has submitted it."""
        return current_workflow.get(None) is self.run

    async def prepare(self, core: Core, method: str) -> None:
        """Sends the child, which would otherwise go with the run's next command."""
        if not self.is_in_parent or method == "logs":
            return
        if blocks(core):
            run = blocking_run(method, "that of a handle from submit_async")
            run.exchange.wants_flush = run.exchange.has_urgent
            exchange(run)
        else:
            conductor = conductor_of("submit_async")
            conductor.run.exchange.wants_flush = True
            await conductor.exchange()

    def asking(self) -> AbstractContextManager[None]:
        """Keeps the parent from being suspended, which would cut off the request."""
        conductor = self.run.conductor
        return conductor.working() if conductor and self.is_in_parent else nullcontext()

    def ended(self) -> CancelStatus | None:
        """Its task may be gone by now."""
        stored = self.run.history.steps.get(self.name)
        if stored is not None and stored.number:
            return CancelStatus(_STATES.get(stored.outcome, TaskState.COMPLETED), False)
        return CancelStatus(TaskState.COMPLETED, False) if self.run.is_direct else None

    def waitables(self, timeout: Duration | None) -> tuple[Choice | None, Children]:
        """The waits of one call of `result`: for the time-out if it has one, then for the end."""
        self._wait_count += 1
        place, names = f"{self.name}{SEPARATOR}wait {self._wait_count}", (self.name,)
        if timeout is None:
            return None, Children(self.name, place, names)
        race = Choice(self.run, place, FIRST, names, timeout, is_checked=True)
        return race, Children(self.name, f"{place} ended", names)

    def value(self, timeout: Duration | None) -> Any:
        """`Handle.result` in the parent."""
        run = blocking_run("result", "the handle")
        stored = run.history.steps.get(self.name)
        steps = run.steps
        is_plain = not (run.cancel.number or run.is_halted or self.name in steps.awaited.children)
        if stored and stored.number and timeout is None and is_plain:
            self._wait_count += 1  # as in most of a replay, there is nothing to decide
            steps.position = max(steps.position, stored.number)
            if stored.outcome == OK and stored.value is not None and not self.schema.shape.converts:
                return steps.value(stored, self.schema)
            return result_of(run, stored, self.schema)
        race, end = self.waitables(timeout)
        if race is not None:
            wait(run, race)
        return result_of(run, wait(run, end)[0], self.schema)

    async def value_async(self, timeout: Duration | None) -> Any:
        """The same for coroutines."""
        conductor = conductor_of("result_async")
        run = conductor.run
        await conductor.check()
        race, end = self.waitables(timeout)
        if race is not None:
            await conductor.wait(race)
        run.redrive.wait_began(self.name)
        try:
            (stored,) = await conductor.wait(end)
        finally:
            run.redrive.wait_ended([self.name])
        return result_of(run, stored, self.schema)
