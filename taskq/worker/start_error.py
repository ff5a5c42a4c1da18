"""Describes why a worker could not start, for `taskq reload` and the web UI."""

import sys
import traceback
from collections.abc import Sequence
from pathlib import Path
from typing import Any

# The packages whose exceptions only pass on an error of the app, or end the command.
_WRAPPING_PACKAGES = ("taskq", "click")
# The beginnings of the file names of frames that only lead to the app's code.
_OWN_FILES = ("<frozen ", f"{Path(__file__).parents[1]}/")


def start_error_of(chain: Sequence[BaseException]) -> tuple[str, str]:
    """Returns the error in one line, and the error with its traceback.

    `chain` is an exception and its causes, with the root cause last. The app's own exception is
    described if there is one, and otherwise taskq's message.
    """
    error = next((cause for cause in chain if not _is_wrapper(cause)), None)
    if error is None:
        message = str(chain[-1]) or type(chain[-1]).__name__
        return _first_line(message), message
    described = traceback.TracebackException.from_exception(error)
    frames = [frame for frame in described.stack if not frame.filename.startswith(_OWN_FILES)]
    described.stack = traceback.StackSummary.from_list(frames)
    summary = f"{type(error).__name__}: {_short_message(error)}".removesuffix(": ")
    return summary, "".join(described.format()).rstrip()


def _is_wrapper(error: BaseException) -> bool:
    """Returns whether an exception adds nothing to its cause."""
    if isinstance(error, SystemExit):
        return not isinstance(error.code, str) and error.__context__ is not None
    return type(error).__module__.partition(".")[0] in _WRAPPING_PACKAGES


def _short_message(error: BaseException) -> str:
    """Returns the first line of an error's message, with the invalid fields of a pydantic model."""
    line = _first_line(str(error))
    pydantic_error: Any = getattr(sys.modules.get("pydantic_core"), "ValidationError", ())
    if not isinstance(error, pydantic_error):
        return line
    # The further lines of the message are not used, because they show the settings' values.
    problems = [
        f"{'.'.join(map(str, problem['loc']))} ({_first_line(problem['msg'])})".lstrip()
        for problem in error.errors()
    ]
    return f"{line}: {', '.join(problems)}"


def _first_line(text: str) -> str:
    return text.strip().partition("\n")[0]
