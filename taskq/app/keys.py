"""Computes the unique key, the lane and the tags of a task from the arguments of a submit.

Equal calls get equal unique keys in every process. It does not matter whether an argument is passed
by position, passed by keyword or left at its default. The key also includes the context variables
that the app *carries* from the submit to the task. It begins with the task's name, because all
tasks of a queue share one namespace of keys:

    shop.report(month="May", pages=[1,2]) with tenant="north"

Keys outlive a deployment, so this format must not change between versions.

The option `tags` accepts three kinds of item:

    item                      meaning                       resulting tag
    "order_id"                the name of an argument       order_id:4711
    "team:billing"            any other text                team:billing
    lambda order: order.id    a function of the arguments   the function's result

Tags that come from arguments never make a submit fail by their length or number. A long tag is
shortened, and excess tags are dropped with a warning.
"""

import hashlib
import json
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from difflib import get_close_matches
from inspect import Parameter
from typing import Any, NamedTuple, Protocol
from uuid import UUID

from taskq.app.arguments import Arguments
from taskq.client.submitting.terms import as_label
from taskq.limits import TAGS_PER_TASK_MAX, TERM_SIZE_MAX, UNIQUE_SIZE_MAX
from taskq.messages.terms import write_tags
from taskq.primitives.exact import exact
from taskq.text.tag import short_tag
from taskq.typed.codec import json_data
from taskq.typed.order import in_order, sets_as_lists, text_of
from taskq.typed.shape import kind_of
from taskq.warning import warn_caller

# A fixed key, True (use all arguments), the names of some arguments, or a function of the
# arguments.
type Unique = str | bool | Sequence[str] | Callable[..., Any]
# A lane, or a function of the arguments.
type Lane = str | int | UUID | Callable[..., Any]
Tag = str | int | Callable[..., Any]
type Tags = Tag | Sequence[Tag]

# One item of a unique key, as (name, label, value). It is written as `label=value`. The label is
# the argument's name, in quotes if necessary.
_KeyItem = tuple[str, str, object]
# The `difflib` similarity from which a name counts as a misspelling of another name. It corresponds
# to one wrong letter in four.
_MISSPELT_SIMILARITY = 0.75


@dataclass(frozen=True, slots=True)
class LaneArgument:
    """A value of the option `lane` that takes the lane from the named argument."""

    argument: str


def check_keys(unique: object, lane: object, arguments: Arguments) -> None:
    """Validates the options `unique` and `lane`. Raises TypeError or ValueError."""
    if isinstance(unique, list | tuple | set | frozenset):
        for name in unique:
            arguments.check_name("unique", name)
    elif not (isinstance(unique, str | bool | None) or callable(unique)):
        raise TypeError(
            f"unique: must be True, a string, argument names or a function, not {unique!r}"
        )
    if isinstance(lane, LaneArgument):
        arguments.check_name("lane", lane.argument)
    elif not callable(lane):
        _lane_text(lane)


def refuse_templates(option: str, value: object, arguments: Arguments) -> None:
    """Raises ValueError if a decorator's option has text such as "order-{order_id}".

    The options of a single submit are not checked, because their text may be any data.
    """
    for text in as_list(value):
        fields = re.findall(r"\{(\w+)[}.\[:!]", text) if isinstance(text, str) else []
        for name in fields:
            if name in arguments.parameters:
                raise ValueError(
                    f"{option}: {text!r} is not filled in. Write a function: {option}=lambda "
                    f"{name}: f{text!r}. To keep the braces, leave out the f"
                )


class _Argument(NamedTuple):
    """The location of one argument in a call."""

    # The name of the parameter that receives the argument.
    parameter: str
    # If that parameter is `**kwargs`, the argument's key in it.
    keyword: str | None = None


class CallKeys:
    """Computes the unique key and the lane for one call of the task `name`.

    `carried` holds the context variables to include in the unique key. The methods raise TypeError
    if a value cannot be serialized.
    """

    def __init__(
        self,
        name: str,
        arguments: Arguments,
        args: Sequence[object],
        kwargs: Mapping[str, object],
        carried: Mapping[str, Any],
    ) -> None:
        self.name = name
        self._arguments = arguments
        self._args = args
        self._kwargs = kwargs
        self._carried = carried
        # The arguments in serializable form, by parameter name. Computed on first use.
        self._data: dict[str, Any] | None = None
        # The arguments as a worker would deserialize them, by parameter name. Computed on first
        # use.
        self._received: dict[str, Any] | None = None
        name_by_kind = {parameter.kind: name for name, parameter in arguments.parameters.items()}
        # The names of the parameters `*args` and `**kwargs`, or "" if the function lacks them.
        self._varargs_name = name_by_kind.get(Parameter.VAR_POSITIONAL, "")
        self._kwargs_name = name_by_kind.get(Parameter.VAR_KEYWORD, "")

    def unique(self, unique: Unique, *, hidden: bool) -> str | None:
        """Returns the call's unique key, or None if it has none.

        The unique key normally shows the arguments. A hash replaces them if they are `hidden`,
        encrypted or too long. The hash uses no secret, so it stays the same when the app changes
        its encryption keys.
        """
        if isinstance(unique, str):
            return unique
        if callable(unique):
            value = json_data(sets_as_lists(self.call(unique)), "unique: its value")
            if value is None:
                return None
            text = text_of(value)
        elif unique is False:
            return None
        elif unique is True:
            text = _format_items(self._all_items())
        else:
            names = [exact(name) for name in unique]
            text = _format_items(self._chosen_items(names))
        carried = _format_items(
            [(name, _label(name), data) for name, data in self._carried.items()]
        )
        key = f"{self.name}({text})"
        if carried:
            key += f" with {carried}"
        is_secret = hidden or self._arguments.encryption is not None
        if not is_secret and len(key.encode()) <= UNIQUE_SIZE_MAX:
            return key
        if carried:
            # Hash the context variables too. The final NUL keeps this text from being equal to the
            # text of a call without such variables.
            text = json.dumps([text, carried]) + "\0"
        return f"{self.name}({hashlib.sha256(text.encode()).hexdigest()})"

    def lane(self, lane: Lane | LaneArgument) -> str | None:
        """Returns the call's lane, or None if it has none."""
        if not isinstance(lane, LaneArgument):
            return _lane_text(self.call(lane) if callable(lane) else lane)
        self._check_names("lane", [lane.argument])
        argument = self._find(lane.argument)
        if argument is None:
            return None
        return _lane_text(_pick(self._data_by_name(), argument))

    def argument(self, option: str, name: str) -> Any:
        """Returns an argument in serializable form, or None if the call omits it."""
        # Called only for its warning that a decorator may have shifted the positional arguments.
        self._arguments.are_arguments_unambiguous(option, [name], self._args, self._kwargs)
        data = self._data_by_name()
        if name in data:
            return data[name]
        return data.get(self._kwargs_name, {}).get(name)

    def call(self, function: Callable[..., Any]) -> Any:
        """Calls `function` with the task's arguments, and returns its result."""
        return self._arguments.call(function, self._args, self._kwargs)

    def _data_by_name(self) -> dict[str, Any]:
        """Returns the arguments and defaults in serializable form, by parameter name."""
        if self._data is None:
            arguments = self._arguments
            if arguments.raw:
                original = arguments.by_name(self._args, self._kwargs)
                self._data = {name: bytes(value) for name, value in original.items()}
            else:
                # The two intermediate results are kept for `_value`.
                self._call_with_defaults = arguments.with_defaults(self._args, self._kwargs)
                self._serialized_call = arguments.data(*self._call_with_defaults)
                self._data = arguments.by_name(*self._serialized_call)
        return self._data

    def _value(self, argument: _Argument) -> object:
        """Returns an argument's value for the key, with the members of sets in a stable order."""
        arguments = self._arguments
        data = _pick(self._data_by_name(), argument)
        if not isinstance(data, list | tuple | dict):
            return data
        # In `data`, sets have become lists in arbitrary order. To find out which lists to sort,
        # look for sets in the value that the caller passed, and in the value that a worker gets.
        if self._received is None:
            self._received = arguments.by_name(*arguments.received(*self._serialized_call))
        original = _pick(arguments.by_name(*self._call_with_defaults), argument)
        return in_order(data, original, _pick(self._received, argument))

    def _extra_keywords(self) -> Mapping[str, Any]:
        """Returns the arguments that the function's `**kwargs` receives."""
        if not self._kwargs_name:
            return {}
        keywords: Mapping[str, Any] = self._data_by_name().get(self._kwargs_name, {})
        return keywords

    def _all_items(self) -> list[_KeyItem]:
        """Returns a key item for every argument. Each entry of `**kwargs` gets its own item."""
        named = list(self._data_by_name())
        if self._kwargs_name and self._kwargs_name in named:
            named.remove(self._kwargs_name)
        items = [(name, _label(name), self._value(_Argument(name))) for name in named]
        for name in self._extra_keywords():
            # In `def f(a, /, **kwargs)`, the call `f(1, a=2)` has two arguments named "a". Quoting
            # the keyword tells them apart: `"a"=2, a=1`.
            is_parameter_name = name in (*named, self._varargs_name)
            label = json.dumps(name) if is_parameter_name else _label(name)
            items.append((name, label, self._value(_Argument(self._kwargs_name, name))))
        return items

    def _chosen_items(self, names: Sequence[str]) -> list[_KeyItem]:
        """Returns the key items for the named arguments."""
        self._check_names("unique", names)
        items: list[_KeyItem] = []
        for name in names:
            argument = self._find(name)
            if argument is not None:
                items.append((name, _label(name), self._value(argument)))
            elif name in (self._varargs_name, self._kwargs_name):
                items.append((name, name, None))  # `*args` or `**kwargs` is empty in this call.
        return items

    def _find(self, name: str) -> _Argument | None:
        """Returns the location of the named argument, or None if the call omits it."""
        data = self._data_by_name()
        if name in data:
            return _Argument(name)
        if name in self._extra_keywords() and name not in self._arguments.parameters:
            return _Argument(self._kwargs_name, name)
        return None

    def _check_names(self, option: str, names: Sequence[str]) -> None:
        """Raises TypeError unless it is clear which arguments of this call an option names.

        If the function has `**kwargs`, its signature cannot reveal a wrong name, so each call is
        checked. A name that is missing from the call may just belong to an optional argument. It
        counts as a mistake in these cases:

        - None of the arguments for a unique key is present.
        - The call has an argument with a similar name.
        - The call has values in `*args`, and one of them might be the missing argument.
        """
        data = self._data_by_name()
        known = [*self._arguments.parameters, *self._extra_keywords()]
        missing = [name for name in names if name not in known]
        others = [name for name in known if name not in names]
        is_key_empty = option == "unique" and len(missing) == len(names)
        for name in missing:
            is_misspelt = get_close_matches(name, others, n=1, cutoff=_MISSPELT_SIMILARITY)
            may_be_positional = data.get(self._varargs_name)
            if is_key_empty or is_misspelt or may_be_positional:
                raise TypeError(
                    f"{self.name}: {option}: this call has no argument {name!r}. Correct the name, "
                    "pass the argument by keyword, or add it to the function's parameters"
                )
        if not self._arguments.are_arguments_unambiguous(option, names, self._args, self._kwargs):
            raise TypeError(
                f"{self.name}: {option}: pass {' and '.join(map(repr, names))} by keyword, because"
                " a decorator may shift the positional arguments"
            )


def _pick(arguments: Mapping[str, Any], argument: _Argument) -> Any:
    value = arguments[argument.parameter]
    return value if argument.keyword is None else value[argument.keyword]


def _label(name: str) -> str:
    """Returns a name as it appears in a key.

    A keyword can be any string. It is quoted if it could be mistaken for several `name=value`
    items.
    """
    return json.dumps(name) if "=" in name or name.startswith('"') else name


def _format_items(items: list[_KeyItem]) -> str:
    """Sorts key items by name and label, and formats them as `a=1, b=2`."""
    items.sort(key=lambda item: item[:2])
    return ", ".join(f"{label}={text_of(data)}" for _, label, data in items)


def _lane_text(value: object) -> str | None:
    """Converts a value to a lane's name. Raises TypeError if its type is not allowed."""
    data = json_data(value, "lane: its value")
    if not isinstance(data, str | int | None) or isinstance(data, bool):
        raise TypeError(f"lane: must be a string, an integer or a UUID, not {kind_of(value)}")
    return None if data is None else str(data)


# --- tags -----------------------------------------------------------------------------------------


class TaggedCall(Protocol):
    """A call from which tags are computed. `CallKeys` and the Django backend implement it."""

    name: str

    def argument(self, option: str, name: str) -> Any:
        """Returns an argument in serializable form, or None if the call omits it."""

    def call(self, function: Callable[..., Any]) -> Any:
        """Calls `function` with the task's arguments, and returns its result."""


def as_list(tags: object) -> list[Any]:
    """Converts an option that is None, a single item or a collection to a list."""
    if isinstance(tags, set | frozenset):
        return sorted(tags, key=str)
    if isinstance(tags, list | tuple):
        return list(tags)
    return [] if tags is None else [tags]


def check_names(tags: object, arguments: Arguments) -> list[Any]:
    """Validates the `tags` of a decorator. Returns them with names wrapped in `_ArgumentName`.

    In a decorator, a string without a colon must be the name of an argument. An unknown name
    raises ValueError, because it is more likely a typo than a tag meant for every submit.
    """
    items = as_list(tags)
    for index, tag in enumerate(items):
        if isinstance(tag, str) and tag and ":" not in tag:
            if not arguments.takes(tag):
                known = ", ".join(arguments.parameters) or "none"
                raise ValueError(
                    f"tags: the function has no argument {tag!r} (it has {known}); a fixed tag "
                    f"has a colon, such as 'kind:{tag}'"
                )
            items[index] = _ArgumentName(tag)
    return items


class _ArgumentName(str):
    """Marks a tag as an argument's name, even if the function accepts it only in `**kwargs`."""

    __slots__ = ()


def is_name(tag: object, arguments: Arguments) -> bool:
    """Returns whether an item of the option `tags` is the name of an argument."""
    return isinstance(tag, _ArgumentName) or (isinstance(tag, str) and tag in arguments.parameters)


def fixed_tags(items: Sequence[Any], arguments: Arguments, *, hidden: bool) -> list[str]:
    """Returns the tags that do not depend on the arguments.

    Raises TypeError or ValueError for an invalid tag. If the arguments are `hidden`, a tag that
    names an argument is invalid, because it would reveal the value.
    """
    for tag in items:
        if hidden and is_name(tag, arguments):
            raise ValueError(
                f"tags: {tag!r} would show an argument that hide_args hides. To show it, use a "
                f'function: tags=lambda {tag}: f"{tag}:{{{tag}}}"'
            )
    fixed = [tag for tag in items if not (callable(tag) or is_name(tag, arguments))]
    return [as_label(tag, "tags") for tag in fixed]


def tags_of_call(items: Sequence[Any], arguments: Arguments, call: TaggedCall) -> list[str]:
    """Returns all tags of a call. Raises TypeError if a tag function returns an invalid value."""
    tags = dict.fromkeys(fixed_tags(items, arguments, hidden=False))
    groups: list[list[str]] = []
    for tag in items:
        if callable(tag):
            value = json_data(sets_as_lists(call.call(tag)), "tags: its value")
            groups.append([text for text in _texts(value) if text])
        elif is_name(tag, arguments):
            groups.append([f"{tag}:{text}" for text in _texts(call.argument("tags", tag))])
    # Add the smallest groups first, so that one long list cannot crowd out the other tags.
    wanted: dict[str, None] = {}
    for group in sorted(groups, key=len):
        wanted |= dict.fromkeys(group)
    for tag in map(short_tag, wanted):
        if tag in tags:
            continue
        if len(tags) >= TAGS_PER_TASK_MAX or len(write_tags([*tags, tag])) > TERM_SIZE_MAX:
            limit = f"{TAGS_PER_TASK_MAX} tags of {TERM_SIZE_MAX:,} characters together"
            warn_caller(f"{call.name}: tags: some are left out; a task has at most {limit}")
            break
        tags[tag] = None
    return list(tags)


def _texts(data: object) -> Iterator[str]:
    """Yields a value as text, or each member if the value is a list. Skips None."""
    values = data if isinstance(data, list | tuple) else [data]
    for value in values:
        if value is not None:
            text = value if isinstance(value, str) else text_of(value)
            # Escape lone surrogates, which UTF-8 cannot encode.
            yield text.encode(errors="backslashreplace").decode()
