"""How a task's payload becomes the arguments of a Python function, and what it returns a result.

Payload convention, for functions that are not marked `raw`:

    header   content-type: application/json or application/msgpack   (missing: JSON)
    payload  {"args": [...], "kwargs": {...}}     both keys may be missing, and an empty payload
                                                  calls the function without any
    result   what the function returned, written as the payload was

A function marked with `@raw` takes the payload as `bytes` and returns `bytes` or None. Coroutine
functions may be either. What cannot work the next time either (a payload outside the convention,
a result that cannot be written) fails without a retry; an exception of the function is retried,
unless it is a `NoRetry`. An encrypted task follows the convention once it is decrypted.

Knows neither processes nor the network; the parent and the pool processes both call it.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
import queue
import time
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from types import CoroutineType
from typing import Any, NamedTuple, TypeVar, cast

from taskq.client.runtime.current_run import current_run
from taskq.functions.context import TaskContext, begin_again
from taskq.functions.encryption import (
    DecryptionError,
    check_clear,
    decrypted,
    find_key,
    place_of_payload,
)
from taskq.functions.failure import describe
from taskq.functions.hooks.around import CallOutcome, around, around_async, capture_async
from taskq.functions.hooks.django import connections_of_run
from taskq.functions.hooks.sentry import own_scope
from taskq.functions.interruption import (
    CANCELLED_REASON,
    STOPPING_REASON,
    Interruption,
    RunStopped,
    await_within,
    call_within,
    soft_limit_ms,
)
from taskq.functions.output import keep_log
from taskq.functions.rules import Pause, Retry, Rules
from taskq.limits import FRAME_MARGIN, FRAME_SIZE_MAX
from taskq.messages import sealed
from taskq.telemetry.points import running
from taskq.typed.codec import CODECS, CONTENT_TYPE_HEADER, JSON, Codec, codec_of
from taskq.typed.shape import Mismatch, is_secret, log
from taskq.warning import warn_once

# A larger result fits no frame, whatever the broker's `result_size_max` allows.
RESULT_SIZE_MAX = FRAME_SIZE_MAX - FRAME_MARGIN

# A thread gets RunStopped only between two waits.
LOOK_SECS = 0.05

_RAW_MARK = "__taskq_raw__"

Function = TypeVar("Function", bound=Callable[..., Any])


class Ended(NamedTuple):
    """How a run ended: with a result, or with an error text and whether to try again."""

    ok: bool
    result: bytes | None = None
    error: str = ""
    retry: bool = True
    # The run counts as nothing, and the task starts again after this time.
    again_ms: int | None = None
    # The process of the run has died, and could tell no hook.
    died: bool = False
    # With `again_ms`: the limit to close for so long.
    limit: str = ""
    # The time until the retry, in place of the backoff.
    retry_ms: int | None = None
    # The code and the fields of the command that ends the run of a workflow which goes on.
    # With it, `ok` and `error` only tell telemetry whether a step has failed in the run.
    report: Sequence[Any] | None = None


def raw(function: Function) -> Function:
    """Marks a function that takes the payload as bytes and returns bytes or None."""
    setattr(function, _RAW_MARK, True)
    return function


def is_raw(function: Callable[..., Any]) -> bool:
    """Whether `function` is marked."""
    return getattr(function, _RAW_MARK, False)


class PayloadError(Exception):
    """The payload or the result is outside the convention; the message says how."""


def arguments(
    function: Callable[..., Any], payload: bytes, headers: Mapping[str, str]
) -> tuple[list[Any], dict[str, Any]]:
    """Positional and named arguments for `function`. Raises PayloadError."""
    if is_raw(function):
        return [payload], {}
    if not payload:
        return [], {}
    codec = _codec(headers)
    try:
        body = codec.decode(payload)
    except (ValueError, RecursionError) as error:  # UnicodeDecodeError is a ValueError, too
        raise PayloadError(f"The payload is not {codec.name.upper()}: {error}") from error
    if not isinstance(body, dict) or not body.keys() <= {"args", "kwargs"}:
        raise PayloadError('The payload must be {"args": [...], "kwargs": {...}}.')
    positional, named = body.get("args", []), body.get("kwargs", {})
    if not isinstance(positional, list) or not isinstance(named, dict):
        raise PayloadError('In the payload "args" must be a list and "kwargs" an object.')
    return positional, named


def _codec(headers: Mapping[str, str]) -> Codec:
    if not headers:
        return JSON
    codec = codec_of(sealed.clear_type(headers))
    if codec is None:
        raise PayloadError(
            f"The payload is {headers[CONTENT_TYPE_HEADER]}, and this function takes JSON or "
            "msgpack; mark it with @taskq.raw to get the bytes. If the payload is JSON, submit it "
            "with the header content-type=application/json."
        )
    return codec


def _current() -> TaskContext | None:
    return cast("TaskContext | None", current_run.get(None))


class FunctionCall:
    """One call of a function: from a task's payload to the outcome.

    `run` is the task, by default the current one. `failures` is what the hooks are to be told.
    """

    __slots__ = (
        "_codec",
        "_is_encrypted",
        "failures",
        "function",
        "headers",
        "payload",
        "rules",
        "run",
    )

    def __init__(
        self,
        function: Callable[..., Any],
        payload: bytes,
        headers: Mapping[str, str],
        rules: Rules,
        run: TaskContext | None = None,
    ) -> None:
        self.function = function
        self.payload = payload
        self.headers = headers
        self.rules = rules
        run = run or _current()
        self.run = run or TaskContext(bytes(16), 0, "", "", 1, headers)
        if rules.log_level:
            keep_log(self.run, rules.log_level)
        self.failures: list[tuple[TaskContext, BaseException]] = []
        self._codec, self._is_encrypted = JSON, False
        if CONTENT_TYPE_HEADER in headers:
            # A task without a payload may name a type that we never have to read.
            self._codec = codec_of(sealed.clear_type(headers)) or JSON
            self._is_encrypted = sealed.is_encrypted(headers)
        if self._is_encrypted:
            self.run._state.key = find_key(rules.encryption, sealed.key_id_of(payload))

    def arguments(self) -> tuple[list[Any], dict[str, Any]]:
        """What the function is called with. Raises PayloadError."""
        is_plain = self.rules.encryption is None and not self._is_encrypted
        payload = self.payload if is_plain else self._opened()
        found = arguments(self.function, payload, self.headers)
        if payload and not is_raw(self.function):
            try:
                found = self.rules.types.shape(self._codec.key_types).read(*found)
            except Mismatch as mismatch:
                raise PayloadError(f"TypeError: argument {mismatch}") from None
        self.run.args, self.run.kwargs = found
        return found

    def _opened(self) -> bytes:
        """The header decides, so that no task is decrypted whose result would not be encrypted."""
        try:
            if not self._is_encrypted:
                check_clear(self.rules.encryption, sealed.PAYLOAD)
                return self.payload
            place = place_of_payload(self.run.name, self.headers)
            return decrypted(self.rules.encryption, self.payload, *place)
        except DecryptionError as error:
            raise PayloadError(f"taskq.DecryptionError: {error}") from None

    def within_hooks(self, function: Callable[[Any], Any]) -> Any:
        """Calls `function(run)` inside the `around_run` hooks."""
        hooks = self.rules.hooks
        return around(hooks.around_run, self.run, function, hooks.loop)

    def within_hooks_async(self, function: Callable[[Any], Any]) -> Awaitable[Any]:
        """The same for a function that is awaited."""
        return around_async(self.rules.hooks.around_run, self.run, function)

    def returned(self, value: Any) -> Ended:
        """The outcome of a run that returned `value`. Raises PayloadError."""
        key = self.run._state.key if self._is_encrypted else None
        if not is_raw(self.function):
            if value is None and key is None:
                return _RETURNED_NONE[self._codec.name]
            packed = self._codec.encode(None) if value is None else self._write(value)
        elif value is None:
            return Ended(True)
        elif isinstance(value, bytes | bytearray | memoryview):
            packed = bytes(value)
        elif isinstance(value, str):  # the work is done
            warn_once(log, "A raw function has returned text, which is stored as UTF-8.")
            packed = value.encode(errors="backslashreplace")
        else:
            text = f"A raw function must return bytes or None, not {type(value).__name__}."
            self.failures.append((self.run, PayloadError(text)))
            return Ended(ok=False, error=text)
        if key is not None:
            packed = key.seal(packed, sealed.RESULT, self.run._state.task_id)
        if len(packed) > RESULT_SIZE_MAX:
            text = f"The result has {len(packed):,} bytes; at most {RESULT_SIZE_MAX:,} fit a frame."
            raise PayloadError(text)
        return Ended(True, packed)

    def _write(self, value: Any) -> bytes:
        codec = self._codec
        shape = self.rules.types.shape(codec.key_types)
        if shape.result.converts or codec.flaw(value, ""):
            try:
                value = shape.write_result(value, codec.flaw)
            except Exception as error:  # noqa: BLE001 - also of the result's class
                flaw = str(error) if isinstance(error, Mismatch) else describe(error)
                text = f"The result cannot be written as {codec.name.upper()}: {flaw}."
                raise PayloadError(text) from None
        return codec.encode_result(value)

    def raised(self, error: BaseException) -> Ended:
        """The outcome of a run that ended with an exception."""
        ended = failed(error, self.rules)
        if not ended.retry:
            self.run.retries_left = 0
        is_unwanted = self.run.stop_reason in (CANCELLED_REASON, STOPPING_REASON)
        if ended.again_ms is None and not is_unwanted:
            self.failures.append((self.run, error))
        return ended


_RETURNED_NONE = {name: Ended(True, codec.encode(None)) for name, codec in CODECS.items()}


def run(
    function: Callable[..., Any],
    payload: bytes,
    headers: Mapping[str, str],
    interruption: Interruption | None = None,
    rules: Rules = Rules(),  # noqa: B008 - immutable
    kind: type[FunctionCall] = FunctionCall,
) -> Ended:
    """Calls a plain function for a task. Whatever it raises is a failure, SystemExit and
    KeyboardInterrupt too: a library that calls `sys.exit` must not end the worker.

    `interruption` may raise RunStopped in the function, and is closed when that has ended.
    """
    call = kind(function, payload, headers, rules)
    call.run._state.interruption = interruption
    with running(_current(), rules.workflow is not None) as observed, own_scope():
        try:
            with connections_of_run():
                try:
                    value = _call(call, interruption)
                finally:
                    if interruption is not None:
                        interruption.close()
                ended = call.returned(value)
        except BaseException as error:  # noqa: BLE001 - the function's own: it is the outcome
            ended = call.raised(error)
        while call.failures:
            rules.hooks.failed(*call.failures.pop(0))
        return observed(ended)


def _call(call: FunctionCall, interruption: Interruption | None) -> Any:
    hooks, limit_ms = call.rules.hooks, _begin(call)
    args, kwargs = call.arguments()
    if not (limit_ms or hooks.around_run):
        value = call.function(*args, **kwargs)
        return finish(value, call.run, 0, hooks.loop()) if type(value) is CoroutineType else value

    calls = itertools.count()

    def innermost(_: object) -> Any:
        if next(calls):  # a hook calls the function once more
            begin_again(call.run, "")
        bound = functools.partial(call.function, *call.run.args, **call.run.kwargs)
        if limit_ms and interruption is not None:
            value = call_within(limit_ms, bound, interruption)
        else:
            value = bound()
        is_coroutine = type(value) is CoroutineType
        return finish(value, call.run, limit_ms, hooks.loop()) if is_coroutine else value

    return call.within_hooks(innermost)


def _begin(call: FunctionCall) -> int:
    """Heeds the headers of the task; returns its soft time limit."""
    if call.rules.encryption is not None:
        is_secret.set(True)  # the cluster can read error texts
    limit_ms = call.rules.soft_timeout_ms
    if call.headers:
        call.rules.hooks.carry.restore(call.headers)
        limit_ms = soft_limit_ms(call.headers, limit_ms)
    if limit_ms:
        call.run.room_until = min(call.run.room_until, time.time() + limit_ms / 2000)
    return limit_ms


async def run_coroutine(
    function: Callable[..., Any],
    payload: bytes,
    headers: Mapping[str, str],
    stop_reason: Callable[[], str] = str,
    rules: Rules = Rules(),  # noqa: B008 - immutable
    kind: type[FunctionCall] = FunctionCall,
) -> Ended:
    """The same for a coroutine function. `stop_reason()` says why it was cancelled, if it was."""
    call = kind(function, payload, headers, rules)
    with running(_current(), rules.workflow is not None) as observed, own_scope():
        try:
            with connections_of_run():
                ended = call.returned(await _awaitable(call))
        except BaseException as error:  # noqa: BLE001 - the function's own: it is the outcome
            if isinstance(error, asyncio.CancelledError) and stop_reason():
                error = RunStopped(stop_reason()).with_traceback(error.__traceback__)
            ended = call.raised(error)
        while call.failures:
            await rules.hooks.failed_async(*call.failures.pop(0))
        return observed(ended)


def _awaitable(call: FunctionCall) -> Any:
    hooks, limit_ms = call.rules.hooks, _begin(call)
    args, kwargs = call.arguments()
    if not (limit_ms or hooks.around_run):
        return _awaited(call.function(*args, **kwargs))

    calls = itertools.count()

    def innermost(_: object) -> Any:
        if next(calls):
            begin_again(call.run, "")
        coroutine = _awaited(call.function(*call.run.args, **call.run.kwargs))
        return await_within(limit_ms, coroutine) if limit_ms else coroutine

    return call.within_hooks_async(innermost)


async def _awaited(coroutine: Any) -> Any:
    """Also awaits a coroutine that an async decorator has only returned."""
    value = await coroutine
    return await value if type(value) is CoroutineType else value


def failed(error: BaseException, rules: Rules = Rules()) -> Ended:  # noqa: B008 - immutable
    """The failure that an exception of the function stands for."""
    if isinstance(error, Retry):
        if error.counts:
            return Ended(ok=False, error=describe(error), retry_ms=error.after_ms)
        limit = error.limit if isinstance(error, Pause) else ""
        return Ended(ok=False, error=describe(error), again_ms=error.after_ms, limit=limit)
    if isinstance(error, PayloadError):
        return Ended(ok=False, error=str(error), retry=False)
    return Ended(ok=False, error=describe(error), retry=rules.retries(error))


def finish(
    coroutine: Coroutine[Any, Any, Any],
    run: TaskContext,
    limit_ms: int,
    loop: asyncio.AbstractEventLoop,
) -> Any:
    """Runs a coroutine that a plain function has returned: an async task below a plain decorator.
    That cannot be known before the call, as other plain decorators run the coroutine themselves.

    Waits while it runs on `loop`, with a soft time limit unless that is 0. If the run is stopped,
    the coroutine is cancelled, and its `finally` is waited for.
    """
    tasks: list[Any] = []
    outcomes: list[CallOutcome] = []
    # Not a Future: its locks are Python code, which RunStopped could leave half done.
    ended: queue.SimpleQueue[None] = queue.SimpleQueue()

    async def body() -> None:
        tasks.append(asyncio.current_task())
        limited = await_within(limit_ms, coroutine) if limit_ms else coroutine
        outcomes.append(await capture_async(lambda: limited))
        ended.put(None)

    asyncio.run_coroutine_threadsafe(body(), loop)
    while not outcomes:
        try:
            if run.is_cancelled and tasks:
                loop.call_soon_threadsafe(tasks.pop().cancel)
            with contextlib.suppress(queue.Empty):
                ended.get(timeout=LOOK_SECS)
        except RunStopped as stopped:
            run.cancel(run.stop_reason or str(stopped))
    (outcome,) = outcomes
    if isinstance(outcome.error, asyncio.CancelledError) and run.is_cancelled:
        raise RunStopped(run.stop_reason).with_traceback(outcome.error.__traceback__)
    return outcome.unwrap()
