"""Sentences about why tasks wait, with marks around the parts that users wrote.

`files/parts/dom.js` isolates each marked part, so that right-to-left text in it cannot reorder the
rest of the sentence. The marks are Unicode noncharacters, and are never displayed.
"""

from __future__ import annotations

from typing import Any

from taskq.results import Cause
from taskq.text.waiting_text import waiting_text, waiting_words

OPEN, CLOSE = "\ufdd0", "\ufdd1"
_ESCAPED = {ord(mark): f"\\u{ord(mark):04x}" for mark in (OPEN, CLOSE)}
_WRITTEN_BY_USERS = ("worker_name", "error", "held_by", "note")


def why_text(cause: Cause, now_wall_ms: int) -> str:
    """One or two sentences; empty for a task that has ended."""
    return waiting_text(_marked(cause), now_wall_ms)


def why_words(cause: Cause) -> str:
    """A few words for a row of a table."""
    return waiting_words(_marked(cause))


def _marked(cause: Cause) -> Cause:
    parts: dict[str, Any] = {name: _own(getattr(cause, name)) for name in _WRITTEN_BY_USERS}
    return cause._replace(**parts)


def _own(text: str) -> str:
    return text if text.isascii() else f"{OPEN}{text.translate(_ESCAPED)}{CLOSE}"
