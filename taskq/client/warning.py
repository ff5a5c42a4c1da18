"""Warnings about a caller's arguments."""

from __future__ import annotations

import sys
import warnings
from types import FrameType


def warn_caller(text: str) -> None:
    """Issues a UserWarning at the nearest line outside this package. An empty text is ignored."""
    if not text:
        return
    level = 2
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and frame.f_globals.get("__name__", "").startswith("taskq."):
        frame, level = frame.f_back, level + 1
    warnings.warn(text, stacklevel=level)
