"""`@task(tags=...)`, which means the same as in the decorator of an app."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from taskq.app.arguments import Arguments
from taskq.app.keys import check_names, fixed_tags, tags_of_call
from taskq.contrib.django.framework import Task
from taskq.typed.codec import JSON, json_data
from taskq.typed.signature import Types


class TaskTags:
    """The tags of a task. Raises TypeError or ValueError if its option is invalid."""

    def __init__(self, task: Task[..., Any]) -> None:
        self._name = task.module_path
        function = partial(task.func, None) if task.takes_context else task.func
        self._arguments = Arguments(self._name, Types(function), JSON)
        self._items = check_names(getattr(task, "tags", None), self._arguments)
        self.fixed = fixed_tags(self._items, self._arguments, hidden=False)

    def of_call(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> list[str]:
        """All tags of a call. Raises TypeError if the function does not take such arguments."""
        call = _Call(self._name, self._arguments, args, kwargs)
        return tags_of_call(self._items, self._arguments, call)


class _Call:
    """Django has made plain data of the arguments, whatever their annotations are."""

    def __init__(
        self, name: str, arguments: Arguments, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> None:
        self.name = name
        self._arguments, self._args, self._kwargs = arguments, args, kwargs

    def call(self, function: Callable[..., Any]) -> Any:
        return self._arguments.call(function, self._args, self._kwargs)

    def argument(self, option: str, name: str) -> Any:
        value = self.call(lambda **values: values.get(name))
        try:
            return json_data(value, option)
        except TypeError:  # a default that no call could give
            return None
