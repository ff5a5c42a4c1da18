"""The schedules that stand in the code of an app, and what its workers declare of them."""

from __future__ import annotations

import inspect
import os
import sys
from collections.abc import Callable, Iterable
from typing import Any, TypeVar, Unpack, overload

from taskq.client.features.schedule_options import (
    ScheduleOptions,
    WithoutArguments,
    put_command,
    spec_of,
)
from taskq.client.submission import TaskSpec
from taskq.exact import exact
from taskq.limits import CLAIM_QUEUE_COUNT_MAX
from taskq.messages.schedules import DeclareSchedules, PutSchedule
from taskq.worker.functions.main_module import main_name

T = TypeVar("T", bound=TaskSpec | WithoutArguments)


class Periodic:
    """`app.periodic`. `name` and `version` are those of the app; `home` is its module."""

    def __init__(self, name: str | None, version: str | int | None, home: str | None) -> None:
        self._name = name
        self._version = "" if version is None else str(exact(version))
        self._home = home or "__main__"
        self._puts: dict[str, PutSchedule] = {}
        # Schedule -> the code that made it. A notebook makes it again with other code.
        self._makers: dict[str, Any] = {}
        self._modules = {self._home}

    @overload
    def __call__(
        self, task: T, /, *, name: str | None = None, **options: Unpack[ScheduleOptions]
    ) -> T: ...

    @overload
    def __call__(
        self, /, *, name: str | None = None, **options: Unpack[ScheduleOptions]
    ) -> Callable[[T], T]: ...

    def __call__(
        self, task: Any = None, /, *, name: str | None = None, **options: Unpack[ScheduleOptions]
    ) -> Any:
        """Gives a task a schedule; see `App.periodic`."""
        caller = sys._getframe(1)
        module, code = caller.f_globals.get("__name__", ""), caller.f_code

        def add(task: T) -> T:
            if isinstance(task, str | int | float):
                raise TypeError(f"periodic: write cron={task!r} or every={task!r}")
            if inspect.isroutine(task):
                raise TypeError("periodic: write @app.periodic(...) above @app.task")
            spec = spec_of(task)
            put = put_command(name or spec.name.rpartition(".")[2], spec, options)
            self._add(put, module, code)
            return task

        return add if task is None else add(task)

    def _add(self, put: PutSchedule, module: str, code: object) -> None:
        known = self._puts.get(put.name, put)
        if known != put:
            module_before, code_before = self._makers[put.name]
            if known.task != put.task or module != module_before or code is code_before:
                text = f"there is a schedule {put.name!r} already; give one of them another"
                raise ValueError(f"name: {text}")
        self._puts[put.name], self._makers[put.name] = put, (module, code)
        self._modules.add(module)

    def adopt(self, twin: Periodic) -> None:
        """Adds the schedules of the same app in a second copy of its module."""
        self._puts, self._makers = twin._puts | self._puts, twin._makers | self._makers
        self._modules |= twin._modules

    def declaration(self, functions: Iterable[object], queues: Iterable[str]) -> DeclareSchedules:
        """What a worker sends. `functions` and `queues` are those of all the app's tasks."""
        home = main_name() if self._home == "__main__" else None
        modules = self._modules | {getattr(one, "__module__", None) or "" for one in functions}
        all_queues = {*queues, *(put.queue for put in self._puts.values())}
        return DeclareSchedules(
            app=self._name or home or self._home,
            schedules=list(self._puts.values()),
            version=self._version,
            written_wall_ms=_written_wall_ms(modules),
            queues=sorted(all_queues)[:CLAIM_QUEUE_COUNT_MAX],
        )


def _written_wall_ms(modules: set[str]) -> int:
    """When a loaded file of the packages of these modules was last changed. Taking out a schedule
    may change only a file that has none."""
    packages = {name.partition(".")[0] for name in modules} - {"taskq"}
    loaded = [one for name, one in sys.modules.copy().items() if name.partition(".")[0] in packages]
    files = [getattr(module, "__file__", None) or "" for module in loaded]
    return max([0, *(int(os.path.getmtime(file) * 1000) for file in files if os.path.isfile(file))])
