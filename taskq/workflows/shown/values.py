"""The values that a task has published, as people read them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from taskq.errors import ErrorCode, RequestRefused
from taskq.messages import sealed
from taskq.messages.output import NamedValue, ReadValues, ValuePage


async def read_values(
    ask: Callable[[ReadValues], Awaitable[ValuePage]],
    question: ReadValues,
    *,
    omitted_as: bytes | None = None,
) -> list[NamedValue]:
    """Reads the values of a task. Large ones, which the first answer omits, are read singly, unless
    `omitted_as` stands in for them. The list is empty if the task is gone meanwhile, or if the
    cluster is too old to have values."""
    try:
        page = await ask(question)
        values = list(page.values)
        for name in page.omitted:
            if omitted_as is None:
                values += (await ask(question._replace(name=name))).values
            else:
                values.append(NamedValue(name, 0, omitted_as))
        return sorted(values, key=lambda value: value.name)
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
