"""Keeps keys out of tracebacks. Error trackers and debug pages show the variables of each frame."""

from __future__ import annotations

import sys
import traceback
from collections.abc import Callable
from functools import wraps
from typing import Any, TypeVar, cast

Function = TypeVar("Function", bound=Callable[..., Any])


def hides_variables(function: Function) -> Function:
    """For a function that handles a key. If it raises, its frame and those below it lose their
    variables, also in chained exceptions. Their files and lines stay."""

    @wraps(function)
    def call(*args: Any, **kwargs: Any) -> Any:
        handled = sys.exception()  # the caller's, which keeps its variables
        try:
            return function(*args, **kwargs)
        except BaseException as error:
            del args, kwargs
            _clear(error, {id(handled)})
            raise

    return cast(Function, call)


def _clear(error: BaseException, seen: set[int]) -> None:
    seen.add(id(error))
    traceback.clear_frames(error.__traceback__)
    members = error.exceptions if isinstance(error, BaseExceptionGroup) else ()
    for other in (error.__cause__, error.__context__, *members):
        if other is not None and id(other) not in seen:
            _clear(other, seen)
