"""The schedules that the code of an app defines, and what its workers declare of them."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Mapping
from types import CodeType, FrameType
from typing import Any, NamedTuple, TypeVar, Unpack, overload

from taskq.app.source_tree import SourceTree, real_name
from taskq.app.task import Task
from taskq.client import Client
from taskq.client.features.schedule_options import (
    ScheduleOptions,
    WithoutArguments,
    put_command,
    spec_of,
)
from taskq.client.submission import TaskSpec, maker_of
from taskq.errors import ErrorCode, RequestRefused
from taskq.functions.encryption import FIXED_NONCE, resealed
from taskq.limits import BATCH_COUNT_MAX, CLAIM_QUEUE_COUNT_MAX
from taskq.messages.schedules import (
    MODULE_COUNT_MAX,
    Declared,
    DeclareRelease,
    PutSchedule,
    older_form,
    probe_of,
)
from taskq.primitives.exact import exact

T = TypeVar("T", bound=TaskSpec | WithoutArguments)


class _Maker(NamedTuple):
    """The code that made a schedule."""

    module: str
    code: CodeType
    importers: list[str]  # the modules that were being imported, the innermost first

    def repeats(self, other: _Maker) -> bool:
        """Whether it is a new definition of the other, as in a notebook or after a reload."""
        place, its_place = ((one.module, one.code.co_qualname) for one in (self, other))
        return place == its_place and self.code is not other.code and "<lambda>" not in place[1]


class Periodic:
    """`app.periodic`. `name` and `version` are those of the app; `home` is its module."""

    def __init__(self, name: str | None, version: str | int | None, home: str | None) -> None:
        self._name = name
        self._version = "" if version is None else str(exact(version))
        self._home = home or "__main__"
        self._puts: dict[str, PutSchedule] = {}
        self._makers: dict[str, _Maker] = {}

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
        add = self.decorator(name, options, sys._getframe(1))
        return add if task is None else add(task)

    def decorator(
        self, name: str | None, options: ScheduleOptions, caller: FrameType
    ) -> Callable[[T], T]:
        """What gives a task a schedule that belongs to the module of `caller`."""
        maker = _maker_of(caller)

        def add(task: T) -> T:
            if isinstance(task, str | int | float):
                raise TypeError(f"periodic: write cron={task!r} or every={task!r}")
            if inspect.isroutine(task):
                raise TypeError("periodic: write @app.periodic(...) above @app.task")
            spec = spec_of(task)
            if source := maker_of(spec):  # else each start would change it
                spec = resealed(source._arguments.encryption, spec, FIXED_NONCE)
            put = put_command(name or spec.name.rpartition(".")[2], spec, options)
            self._add(put, maker)
            return task

        return add

    def _add(self, put: PutSchedule, maker: _Maker) -> None:
        known = self._puts.get(put.name, put)
        if known != put and not (known.task == put.task and maker.repeats(self._makers[put.name])):
            text = (
                f"a schedule named {put.name!r} already exists; pass another name= to one of them"
            )
            raise ValueError(f"name: {text}")
        self._puts[put.name], self._makers[put.name] = put, maker

    def adopt(self, twin: Periodic) -> None:
        """Adds the schedules of the same app in a second copy of its module. Raises ValueError if
        another module has given the copy a schedule with the name of one of these."""
        for name, maker in twin._makers.items():
            if name not in self._puts or twin._home not in maker.importers[:1]:
                self._add(twin._puts[name], maker)

    def declaration(self, app: object, tasks: Mapping[str, Task[..., Any]]) -> DeclareRelease:
        """What a worker sends. `tasks` are all tasks of `app`."""
        modules = {self._home, *(maker.module for maker in self._makers.values())}
        modules |= {getattr(task.function, "__module__", None) or "" for task in tasks.values()}
        packages = {real_name(module).partition(".")[0] for module in modules}
        owners = [_owner(self._makers[name], packages) for name in self._puts]
        tree = SourceTree(modules)
        queues = {task.queue for task in tasks.values()} | {
            put.queue for put in self._puts.values()
        }
        # Two apps of one module are told apart by their variables.
        members = getattr(sys.modules.get(self._home), "__dict__", {}).copy()
        variable = next((name for name, value in members.items() if value is app), "")
        return DeclareRelease(
            app=self._name or real_name(self._home),
            schedules=list(self._puts.values()),
            version=self._version,
            written_wall_ms=tree.written_wall_ms(),
            queues=sorted(queues)[:CLAIM_QUEUE_COUNT_MAX],
            fingerprint=tree.fingerprint(f"{real_name(self._home)}:{variable}"),
            tasks=sorted(f"{task.queue} {name}" for name, task in tasks.items())[:BATCH_COUNT_MAX],
            modules=owners,
            imported=sorted({*map(real_name, modules), *owners})[:MODULE_COUNT_MAX],
            unloaded=tree.unloaded(),
        )


def _maker_of(caller: FrameType) -> _Maker:
    importers = []
    frame: FrameType | None = caller
    while frame is not None:
        if frame.f_code.co_name == "<module>":
            importers.append(frame.f_globals.get("__name__", ""))
        frame = frame.f_back
    return _Maker(caller.f_globals.get("__name__", ""), caller.f_code, importers)


def _owner(maker: _Maker, packages: set[str]) -> str:
    """The module that a process must import to have a schedule. A function that makes schedules
    may be shared by several modules, so the one that called it counts."""
    importers = map(real_name, maker.importers)
    own = (name for name in importers if name.partition(".")[0] in packages)
    return next(own, real_name(maker.module))


def send_declaration(client: Client, command: DeclareRelease) -> Declared:
    """Declares once, in the form that the cluster knows."""
    declared: Declared
    try:
        client.call(probe_of(command))
        declared = client.call(command)
    except RequestRefused as error:
        if error.code != ErrorCode.UNKNOWN_MESSAGE:
            raise
        declared = client.call(older_form(command))
    return declared
