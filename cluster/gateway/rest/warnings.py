"""Warnings for requests whose answer has no body. They go into a header."""

from __future__ import annotations

from typing import Any

from taskq.cron.schedules import put_warnings
from taskq.messages.flow import PutLimit
from taskq.messages.schedules import PutSchedule
from taskq.text.duration import duration_warning

WARNING_HEADER = "Taskq-Warning"


def warning_headers(command: Any, rate: Any) -> dict[str, str]:
    """The header for a command that was accepted. `rate`: that field as the request wrote it."""
    text = ""
    if type(command) is PutSchedule:
        text = " ".join(put_warnings(command))
    elif type(command) is PutLimit and isinstance(rate, str):
        text = duration_warning(rate)
    return {WARNING_HEADER: text.encode("ascii", "backslashreplace").decode()} if text else {}
