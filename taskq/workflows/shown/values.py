"""Reads and formats the named values that a task has published, for the CLI and the web UI."""

from collections.abc import Awaitable, Callable

from taskq.errors import ErrorCode, RequestRefused
from taskq.messages import sealed
from taskq.messages.output import NamedValue, ReadValues, ValuePage
from taskq.typed.codec import bare


async def read_values(
    ask: Callable[[ReadValues], Awaitable[ValuePage]],
    query: ReadValues,
    *,
    omitted_as: bytes | None = None,
) -> list[NamedValue]:
    """Returns the values of a task, sorted by name.

    - `ask`: sends a query to the cluster, and returns the reply.
    - `query`: the query for all values of the task. Its reply omits large values.
    - `omitted_as`: a placeholder to return for each omitted value. If this is None, the omitted
      values are fetched with one query each.

    The list is empty if the task no longer exists.
    """
    try:
        page = await ask(query)
        values = list(page.values)
        for name in page.omitted:
            if omitted_as is None:
                single = await ask(query._replace(name=name))
                values += single.values
            else:
                values.append(NamedValue(name, version=0, value=omitted_as))
        return sorted(values, key=lambda value: value.name)
    except RequestRefused as error:
        if error.code != ErrorCode.NOT_FOUND:
            raise
        return []


def shown_value(data: bytes | None, length: int | None) -> str:
    """Returns a value's JSON, cut after `length` characters, or says why it cannot be shown."""
    if data is None:
        return "hidden"
    encryption_label = sealed.shown(data)
    text = encryption_label or bare(data).decode(errors="backslashreplace") or "null"
    if length is None or len(text) <= length:
        return text
    return f"{text[:length]}..."
