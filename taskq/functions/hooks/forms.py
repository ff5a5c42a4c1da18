"""The forms in which a hook may be written, and what is refused when it is defined.

a function, plain or async        all hooks
a context manager or a generator  `on_process_start()`, `around_run(run)` and
                                  `around_submit(submission)`
"""

from __future__ import annotations

import contextlib
import functools
import inspect
from collections.abc import Iterator
from typing import Any

from taskq.functions.hooks.around import Function, is_coroutine
from taskq.typed.decorators import callee_of, layers
from taskq.typed.wrapper_source import uses_value_of_yield


def plain_hook(hook: Function, *parameters: str) -> Function:
    """A hook that is only called. Raises TypeError if that would not run its body."""
    if _is_manager(hook):
        raise TypeError(
            f"{title_of(hook)}: this hook is only called, so a generator or a context manager "
            "would never run; take the `yield` out, or use on_process_start or around_run"
        )
    return called_with(hook, *parameters)


def called_with(hook: Function, *parameters: str) -> Function:
    """The hook. Raises TypeError if it does not take these parameters."""
    if not _takes(hook, *parameters):
        raise TypeError(f"{title_of(hook)}: this hook is a function of ({', '.join(parameters)})")
    return hook


def around_hook(hook: Function, subject: str) -> Function:
    """The hook as a function of `(subject, call_next)`. Raises TypeError."""
    if _is_manager(hook):
        if any(map(uses_value_of_yield, _parts(hook))):
            raise TypeError(
                f"{title_of(hook)}: `yield` gives this hook no result; to get it, write a function "
                f"of ({subject}, call_next)"
            )
        if not _takes(hook, subject):
            raise TypeError(
                f"{title_of(hook)}: as a context manager or a generator, this hook is a function "
                f"of ({subject}); its `yield` takes the place of call_next"
            )
        return _within(hook)
    called_with(hook, subject, "call_next")
    if is_coroutine(hook) or not any(map(is_coroutine, _parts(hook))):
        return hook

    @functools.wraps(hook)
    async def awaited(given: Any, call_next: Function) -> Any:
        return await hook(given, call_next)  # an async hook below a plain decorator

    return awaited


def as_manager(made: Any) -> Any:
    """A generator as a context manager; anything else as it is."""
    if inspect.isgenerator(made):
        return contextlib.contextmanager(lambda: made)()
    if inspect.isasyncgen(made):
        return contextlib.asynccontextmanager(lambda: made)()
    return made


def title_of(hook: Function) -> str:
    """The name of a hook, for messages."""
    return getattr(hook, "__qualname__", repr(hook))


def _within(hook: Function) -> Function:
    def plain(subject: Any, call_next: Function) -> Any:
        with as_manager(hook(subject)) as given:
            return call_next(_chosen(given, subject))

    async def awaited(subject: Any, call_next: Function) -> Any:
        async with as_manager(hook(subject)) as given:
            return await call_next(_chosen(given, subject))

    is_async = any(map(_is_async_manager, _parts(hook)))
    return functools.update_wrapper(awaited if is_async else plain, hook, updated=())


def _chosen(given: Any, subject: Any) -> Any:
    """A hook may yield another subject. Anything else that it yields, such as a span, is not."""
    return given if type(given) is type(subject) else subject


def _parts(hook: Function) -> Iterator[Function]:
    """The hook, and what is below its decorators and `functools.partial`."""
    for one in layers(hook):
        yield one
        if isinstance(one, functools.partial):
            yield from _parts(one.func)


def _is_manager(hook: Function) -> bool:
    return any(
        inspect.isgeneratorfunction(one)
        or _is_async_manager(one)
        or (isinstance(one, type) and hasattr(one, "__enter__"))
        for one in _parts(hook)
    )


def _is_async_manager(hook: Function) -> bool:
    is_class = isinstance(hook, type) and hasattr(hook, "__aenter__")
    return is_class or inspect.isasyncgenfunction(hook)


def _takes(hook: Function, *parameters: str) -> bool:
    try:
        callee_of(hook).signature.bind(*parameters)
    except TypeError:
        return False
    except ValueError:
        pass  # some functions written in C do not tell
    return True
