"""Issues warnings, either once per process or attributed to the user's calling code."""

import sys
import warnings
from collections.abc import Hashable
from logging import Logger
from types import FrameType

# Subjects can contain arbitrary names. To bound memory, `_warned` is cleared at this size.
_SUBJECT_COUNT_MAX = 10_000
# The subjects that this process has already warned about.
_warned: set[Hashable] = set()


def warn_once(log: Logger, text: str, subject: Hashable = None) -> None:
    """Logs a warning, unless this process has already logged one about the same subject.

    Use it for warnings that would otherwise repeat for every task. `subject` defaults to `text`.
    """
    if subject is None:
        subject = text
    if subject not in _warned:
        if len(_warned) >= _SUBJECT_COUNT_MAX:
            _warned.clear()
        _warned.add(subject)
        log.warning(text, stacklevel=2)


def warn_caller(text: str) -> None:
    """Issues a UserWarning that points to the nearest caller outside taskq.

    Does nothing if `text` is empty.
    """
    if not text:
        return
    # Start at our caller, which is level 2 for `warnings.warn` but depth 1 for `sys._getframe`.
    stack_level = 2
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and frame.f_globals.get("__name__", "").startswith("taskq."):
        frame = frame.f_back
        stack_level += 1
    warnings.warn(text, stacklevel=stack_level)
