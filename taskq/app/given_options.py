"""The options that a task of an app has been given, and the `TaskSpec` that they make."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import timedelta
from enum import Enum
from typing import Any, Final

from taskq.app.arguments import Arguments
from taskq.app.keys import (
    CallKeys,
    LaneArgument,
    as_list,
    check_keys,
    check_names,
    fixed_tags,
    is_name,
)
from taskq.app.options import AppOptions, CallOptions, part_ms
from taskq.client.submission import TaskSpec
from taskq.client.submitting.keywords import options_of, unexpected
from taskq.client.submitting.options import DELAYS, OPTION_OF_TERM, OPTIONS, without_aliases
from taskq.functions.interruption import SOFT_TIMEOUT_HEADER
from taskq.limits import HIDE_ARGS_HEADER, MAX_RETRIES_DEFAULT
from taskq.messages.terms import RULES
from taskq.typed.codec import CONTENT_TYPE_HEADER, json_data
from taskq.typed.order import sets_as_lists


class Unchanged(Enum):
    """The default in `Task.options`, where None is a value."""

    UNCHANGED = "keeps its value"


UNCHANGED: Final = Unchanged.UNCHANGED


def _dependents(name: str) -> list[str]:
    """The options that have no meaning without this one."""
    direct = [
        OPTION_OF_TERM[term] for term, one in RULES.items() if one.needs == OPTIONS[name].wire
    ]
    return direct + [further for other in direct for further in _dependents(other)]


_CALL = options_of(CallOptions)
_DEPENDENTS = {name: _dependents(name) for name in OPTION_OF_TERM.values()}
# These go into a spec only if its call has a unique key, or a lane.
_OF_UNIQUE, _OF_LANE = ("unique", *_DEPENDENTS["unique"]), ("lane", *_DEPENDENTS["lane"])
# These may depend on the arguments of a call.
KEY_OPTIONS = (*_OF_UNIQUE, *_OF_LANE, "until_end", "tags")
# These may be a function of the arguments, or name some.
MADE_OF_ARGUMENTS = ("unique", "lane", "tags")
# These go into a spec as they are.
_DIRECT = {"queue", *OPTIONS} - {"headers", *KEY_OPTIONS}


class GivenOptions:
    """Options of `Task.options`, without aliases. It is never changed."""

    def __init__(self, given: Mapping[str, Any]) -> None:
        self._given = given
        self._direct = {name: given[name] for name in given if name in _DIRECT}
        self._is_unique = any(given.get(name) is not None for name in _OF_UNIQUE)
        self.has_keys = self._is_unique or any(given.get(name) is not None for name in _OF_LANE)
        self.has_keys |= "until_end" in given
        self.is_delayed = any(map(given.get, DELAYS))
        self.queue: str = given["queue"]
        self.headers: Mapping[str, str] = given.get("headers") or {}
        self.unique, self.lane = given.get("unique"), given.get("lane")
        self.tags = as_list(given.get("tags"))

    @staticmethod
    def of_decorator(given: Mapping[str, Any]) -> GivenOptions:
        """Those options of `App.task` that go with each submit. Workers apply `soft_timeout` from
        their own definition of the task."""
        names = [name for name in given if name in _CALL and name != "soft_timeout"]
        kept = {name: given[name] for name in names if given[name] is not _CALL[name].default}
        return GivenOptions(kept | {"queue": given["queue"]})

    def of_function(self, title: str, arguments: Arguments) -> GivenOptions:
        """As `App.task` means them: there, a string in `unique`, `lane` and `tags` names an
        argument. Raises ValueError."""
        try:
            given = {**self._given, "tags": check_names(self.tags, arguments)}
        except ValueError as error:
            raise ValueError(f"{title}: {error}") from None
        if not arguments.parameters:
            return GivenOptions(given)
        unique = [self.unique] if isinstance(self.unique, str) else self.unique
        lane = LaneArgument(self.lane) if isinstance(self.lane, str) else self.lane
        return GivenOptions({**given, "unique": unique, "lane": lane})

    def as_data(self) -> tuple[dict[str, Any], list[str]]:
        """The options of a decorator as JSON data, and the names of those that have a function."""
        computed = [
            one for one in MADE_OF_ARGUMENTS if any(map(callable, as_list(self._given.get(one))))
        ]
        given = {**self._given, "tags": [one for one in self.tags if not callable(one)] or None}
        data = {
            name: _as_data(value, name)
            for name, value in given.items()
            if name != "queue" and value is not None and not callable(value)
        }
        return data, computed

    @staticmethod
    def of_data(data: Mapping[str, Any], queue: str, arguments: Arguments) -> GivenOptions:
        """The reverse. Raises TypeError or ValueError."""
        for name in data.keys() - options_of(AppOptions):
            raise unexpected("App.task", name)
        lane = (
            LaneArgument(**data["lane"]) if isinstance(data.get("lane"), dict) else data.get("lane")
        )
        tags = check_names(data.get("tags"), arguments)
        return GivenOptions({**data, "queue": queue, "lane": lane, "tags": tags})

    def names_in(self, option: str, arguments: Arguments) -> list[str] | None:
        """The arguments that an option of `MADE_OF_ARGUMENTS` names; None for all."""
        if option == "tags":
            return [tag for tag in self.tags if is_name(tag, arguments)]
        if option == "lane":
            return [self.lane.argument] if isinstance(self.lane, LaneArgument) else []
        if self.unique is True or (self.unique is None and self._is_unique):
            return None
        return self.unique if isinstance(self.unique, list) else []

    def safeguards(self) -> frozenset[str]:
        """The options of a decorator without which a task may do harm. A function in `unique` may
        give a call no key."""
        found = {name for name in ("hide_args", "limits") if self._given.get(name)}
        if self._is_unique and self.unique is not False and not callable(self.unique):
            found.add("unique")
        if self._given.get("max_retries", MAX_RETRIES_DEFAULT) < MAX_RETRIES_DEFAULT:
            found.add("max_retries")
        return frozenset(found)

    def changed(self, options: Mapping[str, Any], title: str) -> GivenOptions:
        """With other values. Raises TypeError or ValueError."""
        for name in options.keys() - _CALL:
            raise unexpected("Submission.options", name)
        try:
            changes = without_aliases(
                {name: value for name, value in options.items() if value is not UNCHANGED}, _CALL
            )
        except (TypeError, ValueError) as error:
            raise type(error)(f"{title}: {error}") from None
        if changes.get("tags") is not None:
            changes["tags"] = self.tags + as_list(changes["tags"])
        cleared = [name for name, value in changes.items() if value is None]
        dropped = {other: None for name in cleared for other in _DEPENDENTS.get(name, ())}
        given = {**self._given, **dropped, **changes}
        has_no_slot = given.get("lane") is None and not given.get("limits")
        if has_no_slot and self._given.get("until_end") and changes.keys() & {"lane", "limits"}:
            given["until_end"] = changes.get("until_end", False)
        return GivenOptions(given)

    def reads(self, arguments: Arguments) -> bool:
        """Whether the unique key, the lane or a tag is made of the arguments."""
        return (
            not (self.unique in (None, False) or isinstance(self.unique, str))
            or any(map(callable, (self.lane, *self.tags)))
            or isinstance(self.lane, LaneArgument)
            or any(is_name(tag, arguments) for tag in self.tags)
        )

    def key_changes(self, defined: GivenOptions | None, title: str) -> dict[str, Any]:
        """The options with which a task of this definition gets the same keys and tags. Raises
        TypeError if another process could not make them."""
        own, given = ({}, {}) if defined is None else (defined._given, self._given)
        names = [name for name in (*KEY_OPTIONS, "hide_args") if name in given]
        names += ["limits"] if given.get("until_end") and "limits" in given else []
        changes = {name: given[name] for name in names if given[name] is not own.get(name)}
        if defined is not None and changes.get("tags") is not None:
            changes["tags"] = [tag for tag in self.tags if tag not in defined.tags]
        values = (changes.get("unique"), changes.get("lane"), *(changes.get("tags") or ()))
        if defined is None or any(map(callable, values)):
            raise TypeError(
                f"{title}: an argument is a placeholder, so pass fixed values for unique, lane and "
                "tags, or set them in the task's decorator"
            )
        return changes

    def check(self, title: str, arguments: Arguments) -> None:
        """Raises TypeError or ValueError, naming the option, or InvalidRequest."""
        try:
            if CONTENT_TYPE_HEADER in self.headers:
                raise ValueError(f"headers: {CONTENT_TYPE_HEADER} is set by the codec")
            spec = self.spec("", b"", {})
            if self.has_keys:
                check_keys(self.unique, self.lane, arguments)
                # Those that depend on a call are not known yet.
                key = self.unique if isinstance(self.unique, str) else "key"
                self._set_keys(spec, key, self.lane if isinstance(self.lane, str) else "lane")
            if self.tags:
                hidden = bool(self._given.get("hide_args"))
                spec.tags = fixed_tags(self.tags, arguments, hidden=hidden)
            spec.command()
        except (TypeError, ValueError) as error:
            raise type(error)(f"{title}: {error}") from None

    def spec(self, name: str, payload: bytes, headers: Mapping[str, str]) -> TaskSpec:
        """What goes to the client."""
        given = self._given
        headers = {**self.headers, **headers}
        if given.get("hide_args"):
            headers[HIDE_ARGS_HEADER] = "yes"
        if "soft_timeout" in given:
            limit_ms = part_ms(given["soft_timeout"], "soft_timeout", given.get("run_timeout"))
            headers[SOFT_TIMEOUT_HEADER] = str(limit_ms)
        return TaskSpec(name=name, payload=payload, headers=headers, **self._direct)

    def add_keys(self, spec: TaskSpec, keys: CallKeys) -> None:
        """Gives a spec the unique key and the lane of its call. Raises TypeError or ValueError."""
        if self.lane is None:
            for name in _OF_LANE:
                if self._given.get(name) is not None:
                    raise ValueError(f"{keys.name}: {name}: requires lane")
        unique = self._is_unique if self.unique is None else self.unique
        lane = None if self.lane is None else keys.lane(self.lane)
        self._set_keys(spec, keys.unique(unique, hidden=bool(self._given.get("hide_args"))), lane)

    def _set_keys(self, spec: TaskSpec, unique: str | None, lane: str | None) -> None:
        # A call whose lane turns out to be None has no slot to keep, unless it has limits.
        if lane is not None or self.lane is None or spec.limits:
            spec.until_end = self._given.get("until_end", False)
        for key, names in ((unique, _OF_UNIQUE), (lane, _OF_LANE)):
            if key is not None:
                setattr(spec, names[0], key)
                for name in names[1:]:
                    setattr(spec, name, self._given.get(name, OPTIONS[name].default))


def _as_data(value: Any, option: str) -> Any:
    if isinstance(value, LaneArgument):
        return {"argument": value.argument}
    return (
        value.total_seconds()
        if isinstance(value, timedelta)
        else json_data(sets_as_lists(value), option)
    )
