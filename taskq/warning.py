"""Warnings that would otherwise be repeated for each task, and those about a caller's arguments."""

from __future__ import annotations

import sys
import warnings
from collections.abc import Hashable
from logging import Logger
from types import FrameType

# Texts may hold names from outside. Beyond so many, the earlier ones are forgotten.
_SUBJECT_COUNT_MAX = 10_000
_warned: set[Hashable] = set()


def warn_once(log: Logger, text: str, subject: Hashable = None) -> None:
    """Logs the first warning of this process about `subject`, by default about this text."""
    subject = text if subject is None else subject
    if subject not in _warned:
        if len(_warned) >= _SUBJECT_COUNT_MAX:
            _warned.clear()
        _warned.add(subject)
        log.warning(text, stacklevel=2)


def warn_caller(text: str) -> None:
    """Issues a UserWarning at the nearest line outside this package. An empty text is ignored."""
    if not text:
        return
    level = 2
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and frame.f_globals.get("__name__", "").startswith("taskq."):
        frame, level = frame.f_back, level + 1
    warnings.warn(text, stacklevel=level)
