"""The values that a task has published, as people read them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from taskq import sealed
from taskq.errors import ErrorCode, RequestRefused
from taskq.messages.output import NamedValue, ReadValues, ValuePage


async def read_values(
    ask: Callable[[ReadValues], Awaitable[ValuePage]], question: ReadValues
) -> list[NamedValue]:
    """Empty if the task is gone meanwhile, or if the cluster is too old to have values."""
    try:
        return (await ask(question)).values
    except RequestRefused as error:
        if error.code not in (ErrorCode.UNKNOWN_MESSAGE, ErrorCode.NOT_FOUND):
            raise
        return []


def shown_value(data: bytes | None, length: int | None) -> str:
    """The JSON of a value, cut after `length` characters; or why it cannot be shown."""
    if data is None:
        return "hidden"
    text = sealed.shown(data) or data.decode(errors="backslashreplace") or "null"
    return text if length is None or len(text) <= length else f"{text[:length]}..."
