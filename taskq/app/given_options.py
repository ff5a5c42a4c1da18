"""Holds the options that were set for a task, and builds a `TaskSpec` from them.

The options come from the `App.task` decorator and from `Task.options`. Most are copied to the spec
unchanged. Three can be computed from the arguments of each call (see `keys.py`):

- `unique`: a key that only one task in a queue can hold at a time.
- `lane`: the tenant to which the task belongs within its queue.
- `tags`: labels by which the task can be found.

A running task occupies a concurrency slot in its lane, and in each of its named `limits`. With the
option `until_end`, the task keeps those slots during retries and waits.
"""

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
    refuse_templates,
)
from taskq.app.options import AppOptions, CallOptions, part_ms
from taskq.client.calls.moment import duration_ms
from taskq.client.submission import TaskSpec
from taskq.client.submitting.keywords import options_of, unexpected
from taskq.client.submitting.marks import IMPLIED_KEY
from taskq.client.submitting.options import DELAYS, OPTION_OF_TERM, OPTIONS, normalized
from taskq.functions.interruption import SOFT_TIMEOUT_HEADER
from taskq.limits import HIDE_ARGS_HEADER, MAX_RETRIES_DEFAULT
from taskq.messages.terms import RULES
from taskq.typed.codec import CONTENT_TYPE_HEADER, json_data
from taskq.typed.order import sets_as_lists


class Unchanged(Enum):
    """Marks an omitted argument of `Task.options`, where None means "clear this option"."""

    UNCHANGED = "keeps its value"


UNCHANGED: Final = Unchanged.UNCHANGED


def _dependents(name: str) -> list[str]:
    """Returns the options that require the option `name`, directly or indirectly."""
    # `RULES` declares the requirements. It refers to options by their protocol names ("terms").
    wire_name = OPTIONS[name].wire
    direct = [OPTION_OF_TERM[term] for term, rule in RULES.items() if rule.needs == wire_name]
    indirect = []
    for option in direct:
        indirect += _dependents(option)
    return direct + indirect


_CALL_OPTIONS = options_of(CallOptions)
_DEPENDENTS = {name: _dependents(name) for name in OPTION_OF_TERM.values()}
# Options that apply only if the call has a unique key.
_UNIQUE_OPTIONS = ("unique", *_DEPENDENTS["unique"])
# Options that apply only if the call has a lane.
_LANE_OPTIONS = ("lane", *_DEPENDENTS["lane"])
# Options whose value in a spec may depend on the arguments of the call.
KEY_OPTIONS = (*_UNIQUE_OPTIONS, *_LANE_OPTIONS, "until_end", "tags")
# Options that accept argument names, or a function of the arguments.
MADE_OF_ARGUMENTS = ("unique", "lane", "tags")
# Options that are copied to a spec unchanged.
_COPIED_OPTIONS = {"queue", *OPTIONS} - {"headers", *KEY_OPTIONS}


class GivenOptions:
    """An immutable set of task options, in which aliases have been resolved.

    Several methods take `title`, the task's name, which they use as the prefix of error messages.
    """

    def __init__(self, values: Mapping[str, Any]) -> None:
        self._values = values
        self._copied = {name: values[name] for name in values if name in _COPIED_OPTIONS}
        self._has_unique_option = any(values.get(name) is not None for name in _UNIQUE_OPTIONS)
        has_lane_option = any(values.get(name) is not None for name in _LANE_OPTIONS)
        # Whether `add_keys` must be called for each spec.
        self.has_keys = self._has_unique_option or has_lane_option or "until_end" in values
        self.at_most_once = bool(values.get("at_most_once"))
        self.asks_for_retries = bool(values.get("max_retries"))
        self.dies_of_timeout = bool(values.get("run_timeout")) and values.get("max_retries") == 0
        self.is_delayed = any(map(values.get, DELAYS))
        self.queue: str = values["queue"]
        self.headers: Mapping[str, str] = values.get("headers") or {}
        self.is_hidden = bool(values.get("hide_args")) or HIDE_ARGS_HEADER in self.headers
        self.unique = values.get("unique")
        self.lane = values.get("lane")
        self.tags = as_list(values.get("tags"))

    @staticmethod
    def of_decorator(values: Mapping[str, Any]) -> GivenOptions:
        """Selects the options of `App.task` that are sent with each submit.

        `soft_timeout` is not sent, because workers read it from their own definition of the task.
        """
        names = [name for name in values if name in _CALL_OPTIONS and name != "soft_timeout"]
        kept = {
            name: values[name] for name in names if values[name] is not _CALL_OPTIONS[name].default
        }
        return GivenOptions(kept | {"queue": values["queue"]})

    def of_function(self, title: str, arguments: Arguments) -> GivenOptions:
        """Returns a copy in which strings in `unique`, `lane` and `tags` refer to arguments.

        This is how the `App.task` decorator interprets them. Raises ValueError if a tag names an
        unknown argument.
        """
        try:
            for option in MADE_OF_ARGUMENTS:
                refuse_templates(option, self._values.get(option), arguments)
            values = {**self._values, "tags": check_names(self.tags, arguments)}
        except ValueError as error:
            raise ValueError(f"{title}: {error}") from None
        if not arguments.parameters:
            return GivenOptions(values)  # There is no argument that a string could refer to.
        # A plain string would mean a fixed value. A list or a `LaneArgument` names arguments.
        unique = [self.unique] if isinstance(self.unique, str) else self.unique
        lane = LaneArgument(self.lane) if isinstance(self.lane, str) else self.lane
        return GivenOptions({**values, "unique": unique, "lane": lane})

    def as_data(self) -> tuple[dict[str, Any], list[str]]:
        """Serializes the decorator's options, so that a worker can publish them.

        Returns the options as JSON data, and the names of the options that contain a function. The
        functions themselves are left out of the data.
        """
        computed = []
        for name in MADE_OF_ARGUMENTS:
            items = as_list(self._values.get(name))
            if any(map(callable, items)):
                computed.append(name)
        plain_tags = [tag for tag in self.tags if not callable(tag)]
        values = {**self._values, "tags": plain_tags or None}
        data = {}
        for name, value in values.items():
            if name != "queue" and value is not None and not callable(value):
                data[name] = _as_data(value, name)
        return data, computed

    @staticmethod
    def of_data(data: Mapping[str, Any], queue: str, arguments: Arguments) -> GivenOptions:
        """Restores options that `as_data` has serialized. Raises TypeError or ValueError."""
        for unknown_option in data.keys() - options_of(AppOptions):
            raise unexpected("App.task", unknown_option)
        lane = data.get("lane")
        if isinstance(lane, dict):
            lane = LaneArgument(**lane)
        if isinstance(data.get("lane_rate"), str):  # An earlier version may have published "5/M".
            data = {**data, "lane_rate": data["lane_rate"].lower()}
        tags = check_names(data.get("tags"), arguments)
        return GivenOptions({**data, "queue": queue, "lane": lane, "tags": tags})

    def names_in(self, option: str, arguments: Arguments) -> list[str] | None:
        """Returns the argument names in the option "unique", "lane" or "tags".

        Returns None if the option uses all arguments.
        """
        if option == "tags":
            return [tag for tag in self.tags if is_name(tag, arguments)]
        if option == "lane":
            return [self.lane.argument] if isinstance(self.lane, LaneArgument) else []
        # An option that requires `unique`, such as `unique_for`, implies `unique=True`.
        if self.unique is True or (self.unique is None and self._has_unique_option):
            return None
        return self.unique if isinstance(self.unique, list) else []

    def timeout_ms(self) -> int:
        """Returns the time limit of one run, or 0 if there is none."""
        return duration_ms(self._values.get("run_timeout") or 0, "run_timeout")

    def passed(self) -> list[str]:
        """Returns the names of the options that are set, for a task that is submitted by name."""
        is_key_implied = self.unique is None and self._has_unique_option
        return [*self._values, IMPLIED_KEY] if is_key_implied else list(self._values)

    def max_retries(self) -> int:
        """Returns the option `max_retries`, or its default for a task that may run repeatedly."""
        return int(self._values.get("max_retries", MAX_RETRIES_DEFAULT))

    def required_options(self) -> frozenset[str]:
        """Returns the options that are set, and that only the cluster can enforce for a task."""
        found = {"limits"} if self._values.get("limits") else set()
        if self._has_unique_option and self.unique is not False:
            found.add("unique")
        return frozenset(found)

    def safeguards(self) -> frozenset[str]:
        """Returns the names of the safety-related options that are set.

        A submit that bypasses such an option could do harm, for example by running the task twice.
        A function in `unique` does not count, because it may return None for some calls.
        """
        found = set(self.required_options())
        if callable(self.unique):
            found.remove("unique")
        if self._values.get("hide_args"):
            found.add("hide_args")
        if self.max_retries() < MAX_RETRIES_DEFAULT:
            found.add("max_retries")
        return frozenset(found)

    def changed(self, options: Mapping[str, Any], title: str) -> GivenOptions:
        """Returns a copy with the keywords of a `Task.options` call applied.

        Tags are added to the existing tags. Setting an option to None also clears the options that
        require it. Raises TypeError or ValueError.
        """
        for unknown_option in options.keys() - _CALL_OPTIONS:
            raise unexpected("Submission.options", unknown_option)
        try:
            changes = normalized(
                {name: value for name, value in options.items() if value is not UNCHANGED},
                _CALL_OPTIONS,
            )
        except (TypeError, ValueError) as error:
            raise type(error)(f"{title}: {error}") from None
        if changes.get("tags") is not None:
            changes["tags"] = self.tags + as_list(changes["tags"])
        cleared: dict[str, None] = {}
        for name, value in changes.items():
            if value is None:
                cleared |= dict.fromkeys(_DEPENDENTS.get(name, ()))
        values = {**self._values, **cleared, **changes}
        # `until_end` requires a lane or a limit. If this change leaves neither, turn `until_end`
        # off, unless the same change sets it explicitly.
        has_lane_or_limit = values.get("lane") is not None or values.get("limits")
        changes_lane_or_limit = "lane" in changes or "limits" in changes
        if changes_lane_or_limit and not has_lane_or_limit and self._values.get("until_end"):
            values["until_end"] = changes.get("until_end", False)
        return GivenOptions(values)

    def depends_on_arguments(self, arguments: Arguments) -> bool:
        """Returns whether the unique key, the lane or a tag is computed from the arguments."""
        is_unique_fixed = self.unique in (None, False) or isinstance(self.unique, str)
        return (
            not is_unique_fixed
            or any(map(callable, (self.lane, *self.tags)))
            or isinstance(self.lane, LaneArgument)
            or any(is_name(tag, arguments) for tag in self.tags)
        )

    def key_changes(self, defined: GivenOptions | None, title: str) -> dict[str, Any]:
        """Returns the options for keys and tags that override those of the task's decorator.

        `defined` holds the decorator's options, or is None if this program does not define the
        task.

        In a graph of tasks, an argument may be the future result of another task. A worker then
        computes the keys and tags later, from the decorator's options and these overrides.

        Raises TypeError if `defined` is None, or if an override is a function, which cannot be sent
        to the worker.
        """
        if defined is not None:
            changes = self._key_options_differing_from(defined)
            tags = changes.get("tags") or ()
            items = (changes.get("unique"), changes.get("lane"), *tags)
            if not any(map(callable, items)):
                return changes
        raise TypeError(
            f"{title}: an argument is a placeholder, so pass fixed values for unique, lane and "
            "tags, or set them in the task's decorator"
        )

    def _key_options_differing_from(self, defined: GivenOptions) -> dict[str, Any]:
        # `hide_args` matters too, because hidden arguments appear in a unique key only as a hash.
        names = [*KEY_OPTIONS, "hide_args"]
        if self._values.get("until_end"):
            names.append("limits")  # Without a lane, `until_end` is valid only with limits.
        changes = {}
        for name in names:
            if name in self._values and self._values[name] is not defined._values.get(name):
                changes[name] = self._values[name]
        if changes.get("tags") is not None:
            # Keep only the added tags. `changed` will append them to the decorator's tags again.
            changes["tags"] = [tag for tag in self.tags if tag not in defined.tags]
        return changes

    def check(self, title: str, arguments: Arguments) -> None:
        """Validates the options by building a trial command from them.

        Raises TypeError, ValueError or InvalidRequest.
        """
        try:
            if CONTENT_TYPE_HEADER in self.headers:
                raise ValueError(f"headers: {CONTENT_TYPE_HEADER} is set by the codec")
            spec = self.spec(name="", payload=b"", headers={})
            if self.has_keys:
                check_keys(self.unique, self.lane, arguments)
                # Use dummy values for a key or lane that depends on the arguments.
                key = self.unique if isinstance(self.unique, str) else "key"
                lane = self.lane if isinstance(self.lane, str) else "lane"
                self._set_keys(spec, key, lane)
            if self.tags:
                spec.tags = fixed_tags(self.tags, arguments, hidden=self.is_hidden)
            spec.command()
        except (TypeError, ValueError) as error:
            raise type(error)(f"{title}: {error}") from None

    def spec(self, name: str, payload: bytes, headers: Mapping[str, str]) -> TaskSpec:
        """Returns a spec with all options except for `KEY_OPTIONS`."""
        values = self._values
        headers = {**self.headers, **headers}
        if values.get("hide_args"):
            headers[HIDE_ARGS_HEADER] = "yes"
        if "soft_timeout" in values:
            limit_ms = part_ms(values["soft_timeout"], "soft_timeout", values.get("run_timeout"))
            headers[SOFT_TIMEOUT_HEADER] = str(limit_ms)
        return TaskSpec(name=name, payload=payload, headers=headers, **self._copied)

    def add_keys(self, spec: TaskSpec, keys: CallKeys) -> None:
        """Computes a call's unique key and lane, and sets them on its spec.

        Raises TypeError or ValueError.
        """
        if self.lane is None:
            for name in _LANE_OPTIONS:
                if self._values.get(name) is not None:
                    raise ValueError(f"{keys.name}: {name}: requires lane")
        unique = self.unique
        if unique is None:
            # An option that requires `unique`, such as `unique_for`, implies `unique=True`.
            unique = self._has_unique_option
        lane = None if self.lane is None else keys.lane(self.lane)
        hidden = bool(self._values.get("hide_args"))
        self._set_keys(spec, keys.unique(unique, hidden=hidden), lane)

    def _set_keys(self, spec: TaskSpec, unique: str | None, lane: str | None) -> None:
        """Sets the unique key and the lane on a spec, with the options that require them."""
        # The `lane` option is set, but has produced no lane for this call's arguments.
        is_lane_missing = self.lane is not None and lane is None
        # `until_end` requires a lane or a limit, so such a call gets it only if it has limits.
        if spec.limits or not is_lane_missing:
            spec.until_end = self._values.get("until_end", False)
        for option, value in (("unique", unique), ("lane", lane)):
            if value is not None:
                setattr(spec, option, value)
                for name in _DEPENDENTS[option]:
                    setattr(spec, name, self._values.get(name, OPTIONS[name].default))


def _as_data(value: object, option: str) -> object:
    """Converts the value of an option to JSON data."""
    if isinstance(value, LaneArgument):
        return {"argument": value.argument}
    if isinstance(value, timedelta):
        return value.total_seconds()
    return json_data(sets_as_lists(value), option)
