"""The tags of a submit, made of the option `tags` and the arguments of the call.

    "order_id"                the name of an argument       order_id:4711
    "team:billing"            any other text                team:billing
    lambda order: order.id    a function of the arguments   what it returns

No value of an argument makes a submit fail: a tag that is too long is shortened, and those for
which the task has no room are left out with a warning.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Protocol

from taskq.app.arguments import Arguments
from taskq.client.features.terms import as_label
from taskq.client.warning import warn_caller
from taskq.functions.codec import json_data
from taskq.limits import TAGS_PER_TASK_MAX, TERM_SIZE_MAX
from taskq.terms import write_tags
from taskq.text.tag import short_tag
from taskq.typed.order import sets_as_lists, text_of

Tag = str | int | Callable[..., Any]
Tags = Tag | Sequence[Tag]


class Call(Protocol):
    """One call of the task `name`."""

    name: str

    def argument(self, option: str, name: str) -> Any:
        """The plain data of an argument; None if the call leaves it out."""

    def call(self, function: Callable[..., Any]) -> Any:
        """What a function of the arguments returns."""


def as_list(tags: Any) -> list[Any]:
    """The items of the option."""
    if isinstance(tags, set | frozenset):
        return sorted(tags, key=str)
    return list(tags) if isinstance(tags, list | tuple) else [] if tags is None else [tags]


def check_names(tags: Any, arguments: Arguments) -> list[Any]:
    """The items of a decorator's option. There, a text without a colon must name an argument: it
    would be the same for all submits, so it is most likely misspelt. Raises ValueError."""
    items = as_list(tags)
    for place, tag in enumerate(items):
        if isinstance(tag, str) and tag and ":" not in tag:
            if not arguments.takes(tag):
                known = ", ".join(arguments.parameters) or "none"
                raise ValueError(
                    f"tags: the function has no argument {tag!r} (it has {known}); a fixed tag "
                    f"has a colon, such as 'kind:{tag}'"
                )
            items[place] = _Name(tag)
    return items


class _Name(str):
    """The name of an argument, also one that only `**kwargs` takes."""

    __slots__ = ()


def is_name(tag: Any, arguments: Arguments) -> bool:
    """Whether an item of the option stands for an argument."""
    return isinstance(tag, _Name) or (isinstance(tag, str) and tag in arguments.parameters)


def fixed_tags(items: Sequence[Any], arguments: Arguments, *, hidden: bool) -> list[str]:
    """The tags that are the same for each call. Raises TypeError or ValueError, also if a tag would
    show one of the `hidden` arguments."""
    for tag in items:
        if hidden and is_name(tag, arguments):
            raise ValueError(
                f"tags: {tag!r} would show an argument that hide_args hides. To show it, use a "
                f'function: tags=lambda {tag}: f"{tag}:{{{tag}}}"'
            )
    fixed = [one for one in items if not (callable(one) or is_name(one, arguments))]
    return [as_label(one, "tags") for one in fixed]


def tags_of_call(items: Sequence[Any], arguments: Arguments, call: Call) -> list[str]:
    """All tags of a call. Raises TypeError if a function returns what cannot be a tag."""
    tags = dict.fromkeys(fixed_tags(items, arguments, hidden=False))
    made: list[list[str]] = []
    for tag in items:
        if callable(tag):
            value = json_data(sets_as_lists(call.call(tag)), "tags: its value")
            made.append([*filter(None, _texts(value))])
        elif is_name(tag, arguments):
            made.append([f"{tag}:{text}" for text in _texts(call.argument("tags", tag))])
    # A long list must not take the room of the tags behind it.
    wanted = dict.fromkeys(one for some in sorted(made, key=len) for one in some)
    for one in map(short_tag, wanted):
        if one in tags:
            continue
        if len(tags) >= TAGS_PER_TASK_MAX or len(write_tags([*tags, one])) > TERM_SIZE_MAX:
            most = f"{TAGS_PER_TASK_MAX} tags of {TERM_SIZE_MAX:,} characters together"
            warn_caller(f"{call.name}: tags: some are left out; a task has at most {most}")
            break
        tags[one] = None
    return list(tags)


def _texts(data: Any) -> Iterator[str]:
    """A text for a value, one for each member of a list, and none for None."""
    for one in data if isinstance(data, list | tuple) else [data]:
        if one is not None:
            text = one if isinstance(one, str) else text_of(one)
            yield text.encode(errors="backslashreplace").decode()
