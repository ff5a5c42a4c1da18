"""Warnings that would otherwise be repeated for each task."""

from collections.abc import Hashable
from logging import Logger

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
