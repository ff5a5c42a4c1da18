"""Keeps secret keys out of tracebacks.

Error trackers and debug pages display the local variables of each frame in a traceback.
"""

import sys
import traceback
from collections.abc import Callable
from functools import wraps
from typing import Any, cast


def hides_variables[Function: Callable[..., Any]](function: Function) -> Function:
    """Decorates a function that handles a secret, so that its exceptions expose no local variables.

    The variables are cleared in the function's frame, in the frames that it has called, and in
    chained exceptions. File names and line numbers are kept.
    """

    @wraps(function)
    def call(*args: object, **kwargs: object) -> object:
        # If the caller is already handling an exception, leave that exception's frames alone.
        handled = sys.exception()
        try:
            return function(*args, **kwargs)
        except BaseException as error:
            del args, kwargs  # `_clear` cannot clear this frame, because it is still running.
            _clear(error, {id(handled)})
            raise

    return cast(Function, call)


def _clear(error: BaseException, seen: set[int]) -> None:
    """Clears the frames of an exception and related exceptions, skipping the ids in `seen`."""
    seen.add(id(error))
    traceback.clear_frames(error.__traceback__)
    members = error.exceptions if isinstance(error, BaseExceptionGroup) else ()
    for other in (error.__cause__, error.__context__, *members):
        if other is not None and id(other) not in seen:
            _clear(other, seen)
