"""The unique key, the lane and the tags of a submit, made of its arguments.

Equal calls have equal keys in every process: it does not matter whether an argument is given by
position, by name or by its default. Calls differ if the function gets different values, in its
arguments or in carried variables. A key begins with the task's name, as all tasks of a queue share
their keys:

    shop.report(month="May", pages=[1,2]) with tenant="north"

Keys outlive a deploy, so the key of a call must stay the same from version to version.

A member of the option `tags` is one of these:

    "order_id"                the name of an argument       order_id:4711
    "team:billing"            any other text                team:billing
    lambda order: order.id    a function of the arguments   what it returns

No value of an argument makes a submit fail: a tag that is too long is shortened, and those for
which the task has no room are left out with a warning.
"""

from __future__ import annotations

import hashlib
import json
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

# A key; True for all arguments; names of arguments; or a function of the arguments.
Unique = str | bool | Sequence[str] | Callable[..., Any]
# A lane, or a function of the arguments.
Lane = str | int | UUID | Callable[..., Any]
Tag = str | int | Callable[..., Any]
Tags = Tag | Sequence[Tag]

# A part of a key: its name, the name as the key has it, and its data.
_Pair = tuple[str, str, Any]
# From 0 to 1, as `difflib` counts: one wrong letter in four is still similar.
_MISSPELT_SIMILARITY = 0.75


@dataclass(frozen=True, slots=True)
class LaneArgument:
    """The lane is the value of this argument."""

    argument: str


def check_keys(unique: object, lane: object, arguments: Arguments) -> None:
    """Raises TypeError or ValueError, naming the option."""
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


class _Argument(NamedTuple):
    # The parameter that takes it.
    parameter: str
    # Its name in `**kwargs`, or None.
    keyword: str | None = None


class CallKeys:
    """The keys of one call of the task `name`. `carried` has the values of the context variables
    that are part of the call. The methods raise TypeError."""

    def __init__(
        self,
        name: str,
        arguments: Arguments,
        args: Sequence[Any],
        kwargs: Mapping[str, Any],
        carried: Mapping[str, Any],
    ) -> None:
        self.name = name
        self._arguments = arguments
        self._args, self._kwargs = args, kwargs
        self._carried = carried
        self._data: dict[str, Any] | None = None
        self._received: dict[str, Any] | None = None
        kinds = {one.kind: name for name, one in arguments.parameters.items()}
        # The names of `*args` and `**kwargs`; "" if the function has none.
        self._rest = kinds.get(Parameter.VAR_POSITIONAL, "")
        self._keywords = kinds.get(Parameter.VAR_KEYWORD, "")

    def unique(self, unique: Unique, *, hidden: bool) -> str | None:
        """The unique key. People can read it, unless it is long or the arguments are `hidden` or
        encrypted. Its hash takes no secret, so that it stays the same through a rotation."""
        if isinstance(unique, str):
            return unique
        if callable(unique):
            value = json_data(sets_as_lists(self.call(unique)), "unique: its value")
            if value is None:
                return None
            text = text_of(value)
        elif unique is False:
            return None
        else:
            text = _listed(self._all() if unique is True else self._chosen([*map(exact, unique)]))
        carried = _listed([(name, _label(name), one) for name, one in self._carried.items()])
        key = f"{self.name}({text}) with {carried}" if carried else f"{self.name}({text})"
        if hidden or self._arguments.encryption is not None or len(key.encode()) > UNIQUE_SIZE_MAX:
            whole = json.dumps([text, carried]) + "\0" if carried else text
            return f"{self.name}({hashlib.sha256(whole.encode()).hexdigest()})"
        return key

    def lane(self, lane: Lane | LaneArgument) -> str | None:
        """The lane."""
        if not isinstance(lane, LaneArgument):
            return _lane_text(self.call(lane) if callable(lane) else lane)
        self._check_names("lane", [lane.argument])
        argument = self._find(lane.argument)
        return None if argument is None else _lane_text(_pick(self._plain(), argument))

    def argument(self, option: str, name: str) -> Any:
        """The plain data of an argument; None if the call leaves it out."""
        self._arguments.is_certain(option, [name], self._args, self._kwargs)  # warns
        data = self._plain()
        return data[name] if name in data else data.get(self._keywords, {}).get(name)

    def call(self, function: Callable[..., Any]) -> Any:
        """What a function of the arguments returns."""
        return self._arguments.call(function, self._args, self._kwargs)

    def _plain(self) -> dict[str, Any]:
        """The plain data of the arguments and defaults, by parameter."""
        if self._data is None:
            arguments = self._arguments
            if arguments.raw:
                given = arguments.by_name(self._args, self._kwargs)
                self._data = {name: bytes(value) for name, value in given.items()}
            else:
                self._whole = arguments.with_defaults(self._args, self._kwargs)
                self._sent = arguments.data(*self._whole)
                self._data = arguments.by_name(*self._sent)
        return self._data

    def _value(self, argument: _Argument) -> Any:
        data, arguments = _pick(self._plain(), argument), self._arguments
        if not isinstance(data, list | tuple | dict):
            return data
        if self._received is None:
            self._received = arguments.by_name(*arguments.received(*self._sent))
        given = _pick(arguments.by_name(*self._whole), argument)
        return in_order(data, given, _pick(self._received, argument))

    def _all(self) -> list[_Pair]:
        data = self._plain()
        named = [name for name in data if name != self._keywords or not name]
        pairs = [(name, _label(name), self._value(_Argument(name))) for name in named]
        for name in data.get(self._keywords, {}) if self._keywords else ():
            # A keyword may have the name of a parameter that is only positional.
            label = json.dumps(name) if name in (*named, self._rest) else _label(name)
            pairs.append((name, label, self._value(_Argument(self._keywords, name))))
        return pairs

    def _chosen(self, names: Sequence[str]) -> list[_Pair]:
        if not self._check_names("unique", names):
            return self._all()  # different calls must not share a key
        found = [(name, self._find(name)) for name in names]
        pairs = [(name, _label(name), self._value(one)) for name, one in found if one is not None]
        empty = {self._rest, self._keywords} - {name for name, _, _ in pairs}
        return pairs + [(name, name, None) for name in names if name in empty]

    def _find(self, name: str) -> _Argument | None:
        """The argument of this name; None if the call leaves it out."""
        data = self._plain()
        if name in data:
            return _Argument(name)
        is_keyword = name in data.get(self._keywords, {}) and name not in self._arguments.parameters
        return _Argument(self._keywords, name) if self._keywords and is_keyword else None

    def _check_names(self, option: str, names: Sequence[str]) -> bool:
        """Whether the call has the arguments that an option names, or just leaves them out. If
        that is in doubt, it warns: `**kwargs` takes any name, so only a call can show a mistake."""
        data, parameters = self._plain(), self._arguments.parameters
        known = [*parameters, *(data.get(self._keywords, {}) if self._keywords else ())]
        missing = [name for name in names if name not in known]
        others = [name for name in known if name not in names]
        is_empty = option == "unique" and len(missing) == len(names)
        for name in missing:
            is_misspelt = get_close_matches(name, others, 1, _MISSPELT_SIMILARITY)
            if is_empty or is_misspelt or data.get(self._rest):
                effect = (
                    "all its arguments make the key" if option == "unique" else "it has no lane"
                )
                self._arguments.warn_once(
                    (option, name),
                    f"{option}: this call has no argument {name!r}, so {effect}. Correct the name, "
                    "pass the argument by keyword, or add it to the function's parameters",
                )
                return False
        return self._arguments.is_certain(option, names, self._args, self._kwargs)


def _pick(arguments: Mapping[str, Any], argument: _Argument) -> Any:
    value = arguments[argument.parameter]
    return value if argument.keyword is None else value[argument.keyword]


def _label(name: str) -> str:
    """A keyword may be any text. In quotes it cannot be taken for two arguments."""
    return json.dumps(name) if "=" in name or name.startswith('"') else name


def _listed(pairs: list[_Pair]) -> str:
    pairs.sort(key=lambda pair: pair[:2])
    return ", ".join(f"{label}={text_of(data)}" for _, label, data in pairs)


def _lane_text(value: Any) -> str | None:
    data = json_data(value, "lane: its value")
    if not isinstance(data, str | int | None) or isinstance(data, bool):
        raise TypeError(f"lane: must be a string, an integer or a UUID, not {kind_of(value)}")
    return None if data is None else str(data)


# --- tags -----------------------------------------------------------------------------------------


class TaggedCall(Protocol):
    """One call of the task `name`: a `CallKeys`, or the call of a Django task."""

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


def tags_of_call(items: Sequence[Any], arguments: Arguments, call: TaggedCall) -> list[str]:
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
