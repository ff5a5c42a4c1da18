"""Operations of many requests, written once for both clients.

An operation is a generator: it yields each `Request` and gets the reply. It runs in the caller's
thread, so a progress callback may block, use the client, or raise to end the operation.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Generator, Iterator
from typing import Any, Concatenate, NamedTuple, ParamSpec, TypeVar

from taskq.client.calls.moment import Duration
from taskq.errors import ErrorCode, InvalidRequest, ProtocolError

P = ParamSpec("P")
Value = TypeVar("Value")


class Request(NamedTuple):
    """A command, and its deadline if that is not the client's."""

    command: Any
    timeout: Duration | None


# An operation that returns a value, and one that yields values between its requests.
Steps = Generator[Request, Any, Value]
Stream = Generator[Request | Value, Any, None]


def next_page(command: Value, after: Any) -> Value:
    """The request for the page behind a cursor."""
    same: Any = command
    if after == same.after:
        raise ProtocolError("a listing returned the same cursor twice")
    return same._replace(after=after)  # type: ignore[no-any-return]


def awaited(
    operation: Callable[P, Steps[Value]],
) -> Callable[Concatenate[Any, P], Coroutine[Any, Any, Value]]:
    """The operation as a method of an `AsyncClient`, or of an object with such a `_client`."""

    async def method(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> Value:
        steps, reply = operation(*args, **kwargs), None
        while True:
            try:
                request = steps.send(reply)
            except StopIteration as end:
                return end.value  # type: ignore[no-any-return]
            reply = await _call_async(self, request)

    return _like(method, operation, "{}")


def waited(operation: Callable[P, Steps[Value]]) -> Callable[Concatenate[Any, P], Value]:
    """The operation as a method of a `Client`, or of an object with such a `_client`."""

    def method(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> Value:
        steps, reply = operation(*args, **kwargs), None
        while True:
            try:
                request = steps.send(reply)
            except StopIteration as end:
                return end.value  # type: ignore[no-any-return]
            reply = _call(self, request)

    return _like(method, operation, "{}")


def streamed_async(
    operation: Callable[P, Stream[Value]],
) -> Callable[Concatenate[Any, P], AsyncIterator[Value]]:
    """As `awaited`, for an operation that yields values."""

    async def method(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> AsyncIterator[Value]:
        steps, reply = operation(*args, **kwargs), None
        while (step := _resumed(steps, reply)) is not None:
            if isinstance(step, Request):
                reply = await _call_async(self, step)
            else:
                yield step

    return _like(method, operation, "AsyncIterator[{}]")


def streamed(
    operation: Callable[P, Stream[Value]],
) -> Callable[Concatenate[Any, P], Iterator[Value]]:
    """As `waited`, for an operation that yields values."""

    def method(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> Iterator[Value]:
        steps, reply = operation(*args, **kwargs), None
        while (step := _resumed(steps, reply)) is not None:
            if isinstance(step, Request):
                reply = _call(self, step)
            else:
                yield step

    return _like(method, operation, "Iterator[{}]")


def _resumed(steps: Stream[Value], reply: Any) -> Request | Value | None:
    try:
        return steps.send(reply)
    except StopIteration:
        return None


def _call(owner: Any, request: Request) -> Any:
    try:
        return getattr(owner, "_client", owner).call(*request)
    except InvalidRequest as error:
        raise explained(error) from None


async def _call_async(owner: Any, request: Request) -> Any:
    try:
        return await getattr(owner, "_client", owner).call(*request)
    except InvalidRequest as error:
        raise explained(error) from None


def explained(error: InvalidRequest) -> InvalidRequest:
    """A node of an older version names only the number of a message that it does not know."""
    if error.code != ErrorCode.UNKNOWN_MESSAGE or "taskq cluster upgrade" in str(error):
        return error
    text = "a node is too old for this: update all nodes, then run `taskq cluster upgrade`"
    return InvalidRequest(ErrorCode.UNKNOWN_MESSAGE.value, text)


def _like(method: Value, operation: Callable[..., Any], returns: str) -> Value:
    """Gives a method the name, docstring and arguments of its operation."""
    made: Any = method
    functools.update_wrapper(made, operation)
    del made.__wrapped__  # it is no generator function
    signature = inspect.signature(operation)
    kind = returns.format(signature.return_annotation.partition("[")[2].removesuffix("]"))
    own = inspect.Parameter("self", inspect.Parameter.POSITIONAL_OR_KEYWORD)
    parameters = [own, *signature.parameters.values()]
    made.__signature__ = signature.replace(parameters=parameters, return_annotation=kind)
    made.__annotations__ = {**operation.__annotations__, "return": kind}
    return method
