"""What a worker runs: one function for every task, or the functions of an app by task name.

The parent and each pool process load the same one; neither knows what an app is beyond
`TaskSource`.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from contextvars import Context, copy_context
from functools import cached_property, partial
from typing import Any, NamedTuple, Protocol, TypeVar, runtime_checkable

from taskq.functions.encryption import Encrypted, lacked_key
from taskq.functions.function import Ended, FunctionCall, run, run_coroutine
from taskq.functions.hooks.around import FindLoop, is_coroutine
from taskq.functions.hooks.hooks import Hooks, ProcessHooks
from taskq.functions.interruption import Interruption
from taskq.functions.main_module import import_path, main_file
from taskq.functions.rules import Rules
from taskq.functions.target import (
    Target,
    WorkerError,
    app_advice,
    load,
    parse_target,
    target_of,
    target_of_object,
)
from taskq.messages import sealed
from taskq.messages.catalogue import PublishFunctions
from taskq.messages.schedules import DeclareRelease
from taskq.messages.steps import GRAPH_NAME
from taskq.messages.undos import BEFORE_UNDOS_HEADER
from taskq.results import ClaimedTask
from taskq.typed.signature import Types
from taskq.worker import supervision
from taskq.worker.executors.batch_call import BatchCall
from taskq.workflows.call import WorkflowCall
from taskq.workflows.coroutines.step_threads import run_with_threads
from taskq.workflows.runs.host import RESUMED_SUFFIXES, resumed

Result = TypeVar("Result")


@runtime_checkable
class TaskSource(Protocol):
    """Something that has functions by task name: `taskq.App`.

    It may also have `worker_discover(name) -> bool`, which is asked for a name that is not among
    its functions. True says that it has such a function now. With `worker_graph() -> Task`, it
    also runs graphs. With `worker_catalogue(release) -> PublishFunctions`, it is published.
    """

    def worker_functions(self) -> Mapping[str, Callable[..., Any]]:
        """All functions; loads what it was told to include."""

    def worker_rules(self, name: str) -> Rules:
        """What the task of this name says about its runs."""

    def worker_hooks(self) -> Hooks:
        """The hooks of all tasks."""

    def worker_schedules(self) -> DeclareRelease:
        """The schedules in code."""

    def worker_queues(self) -> list[str]:
        """The queues that the tasks name."""

    def worker_url(self) -> str | None:
        """Where its cluster is, if it says so."""


class Runnable(NamedTuple):
    """A function, and whether it is a coroutine function."""

    function: Callable[..., Any]
    is_async: bool
    rules: Rules
    kind: type[FunctionCall] = FunctionCall

    def run(
        self, payload: bytes, headers: Mapping[str, str], interruption: Interruption | None
    ) -> Ended:
        """Calls a plain function for a task."""
        return run(self.function, payload, headers, interruption, self.rules, self.kind)

    async def run_async(
        self, payload: bytes, headers: Mapping[str, str], stop_reason: Callable[[], str]
    ) -> Ended:
        """Awaits a coroutine function for a task."""
        running = run_coroutine(self.function, payload, headers, stop_reason, self.rules, self.kind)
        if BEFORE_UNDOS_HEADER in headers and self.rules.workflow is None:
            return await run_with_threads(running, stop_reason)
        return await running


class Workload:
    """The functions, found by task name. `queues` and `url` are what an app says, else empty.

    `clean` is what each run begins with. In errors, `title` names the thing, and `advice` says what
    to try if it is not an app.
    """

    def __init__(self, thing: object, title: str, advice: Callable[[], str] = str) -> None:
        self.title, self.advice = title, advice
        self.queues: list[str] = []
        self.url: str | None = None
        self._only: Runnable | None = None
        self._by_name: dict[str, Runnable] = {}
        self._source = thing if isinstance(thing, TaskSource) else None
        self._discover: Callable[[str], bool] | None = getattr(thing, "worker_discover", None)
        self._variable = _variable_at_prompt(self._source)
        self.hooks = ProcessHooks(Hooks())
        # An app has it, and a task has it in its rules.
        encryption = getattr(getattr(thing, "rules", thing), "encryption", None)
        self.encryption = encryption if isinstance(encryption, Encrypted) else None
        if self._source is not None:
            self._source.worker_functions()  # loads the modules that may add hooks
            self.hooks = ProcessHooks(self._source.worker_hooks())
            self.reload()
            if not self._by_name and self._discover is None:
                raise WorkerError(f"{title} has no tasks; does it include the modules with them?")
        elif callable(thing) and getattr(getattr(thing, "rules", None), "workflow", None) is thing:
            raise WorkerError(
                f"Cannot load {title}: it is a workflow; name its app instead.{advice()}"
            )
        elif callable(thing):
            rules = Rules(types=Types(thing), encryption=self.encryption)
            self._only = Runnable(thing, is_coroutine(thing), rules)
        else:
            kind = type(thing).__name__
            raise WorkerError(
                f"Cannot load {title}: expected a function or an app, not {kind}.{advice()}"
            )
        self._former = _former_names(self._by_name)
        self.clean = CleanContext()
        # One for start and stop: a variable can only be reset in the context that has set it.
        self._hook_context = self.clean.new()

    def reload(self) -> None:
        """Takes the functions that the app has now."""
        assert self._source is not None, "only an app has several functions"
        for name, function in self._source.worker_functions().items():
            self._add(self._source, name, function)
        self.queues, self.url = self._source.worker_queues(), self._source.worker_url()

    def _add(self, source: TaskSource, name: str, function: Callable[..., Any]) -> Runnable:
        rules = source.worker_rules(name)._replace(hooks=self.hooks)
        kind = BatchCall if rules.batch else WorkflowCall if rules.workflow else FunctionCall
        self._by_name[name] = Runnable(function, is_coroutine(function), rules, kind)
        return self._by_name[name]

    def _follow(self, variable: str, name: str) -> None:
        """Takes a task as a notebook has last defined it, perhaps on a new app in the same
        variable. Whether a worker gathers batches was decided at its start."""
        app: Any = vars(sys.modules["__main__"]).get(variable)
        try:
            function = app.worker_functions().get(name) if isinstance(app, TaskSource) else None
        except WorkerError:
            return  # a mistake in the new app's `include` must not end the worker
        known = self._by_name.get(name)
        is_new = known is None or known.function is not function
        if function and is_new and (self.has_batches or not app.worker_rules(name).batch):
            self._add(app, name, function)

    def start(self, loop: FindLoop) -> None:
        """Prepares the process that runs the functions. Blocks. Raises WorkerError."""
        with supervision.reporting_failure():
            self._hook_context.run(self.hooks.start, loop)
        self.clean = self._hook_context.run(CleanContext)

    def stop(self) -> None:
        """That process runs nothing more. Blocks."""
        self._hook_context.run(self.hooks.stop)

    def find(self, name: str) -> Runnable | None:
        """What runs a task of this name; None for a name that is not registered."""
        if self._variable is not None:
            self._follow(self._variable, name)
        found = self._only or self._by_name.get(name) or self._former.get(name)
        if found is None and name == GRAPH_NAME:
            return self._graph
        if found is None and self._source is not None and self._discover and self._discover(name):
            return self._add(self._source, name, self._source.worker_functions()[name])
        return found

    @cached_property
    def _graph(self) -> Runnable | None:
        if self._source is None or not hasattr(self._source, "worker_graph"):
            return None
        graph = self._source.worker_graph()
        return Runnable(graph.function, False, graph.rules._replace(hooks=self.hooks), WorkflowCall)

    def accept(self, task: ClaimedTask, cluster_id: str = "") -> ClaimedTask | None:
        """A claimed task as its function is to get it; None if there is no such function, or
        its key is missing. Only a workflow runs a task that has steps."""
        if task.headers and sealed.is_encrypted(task.headers):
            if lacked_key(self.encryption, task.payload):
                return None
            task = task._replace(name=task.name.removesuffix(sealed.NAME_SUFFIX))
        if not task.name.endswith(RESUMED_SUFFIXES) or task.name in self._by_name:
            return None if self.find(task.name) is None else task
        task = resumed(task, cluster_id)
        return task if self.is_workflow(task.name) else None

    def is_workflow(self, name: str) -> bool:
        """Whether tasks of this name run as workflows."""
        found = self.find(name)
        return found is not None and found.rules.workflow is not None

    def schedules(self) -> DeclareRelease | None:
        """What the worker declares; None without an app."""
        return None if self._source is None else self._source.worker_schedules()

    def catalogue(self, release: DeclareRelease | None) -> PublishFunctions | None:
        """What the worker publishes; None without an app."""
        describe = getattr(self._source, "worker_catalogue", None)
        return None if describe is None or release is None else describe(release)

    def safeguards(self) -> dict[str, frozenset[str]]:
        """`Rules.safeguards` of the tasks that have any."""
        return {
            name: one.rules.safeguards
            for name, one in self._by_name.items()
            if one.rules.safeguards
        }

    @property
    def metered_queues(self) -> set[str]:
        """The queues of the tasks that are defined with a lane or limits."""
        return {one.rules.metered_in for one in self._by_name.values()} - {""}

    @property
    def has_batches(self) -> bool:
        """Whether any function takes many tasks at once."""
        return any(one.rules.batch for one in self._by_name.values())

    @property
    def names(self) -> list[str]:
        """The task names of an app, sorted; empty where one function runs everything."""
        return sorted(self._by_name)

    @property
    def all_async(self) -> bool:
        """Whether every function is a coroutine function."""
        if self._only is not None:
            return self._only.is_async
        return bool(self._by_name) and all(one.is_async for one in self._by_name.values())


def _variable_at_prompt(app: TaskSource | None) -> str | None:
    """The variable that holds the app in a notebook or another interactive session."""
    if app is None or main_file() is not None:
        return None
    variables = vars(sys.modules["__main__"]).copy()
    # IPython keeps results in variables that begin with an underscore.
    return next((key for key, one in variables.items() if one is app and key[0] != "_"), None)


def _former_names(functions: Mapping[str, Runnable]) -> dict[str, Runnable]:
    """Version 0.1 named the tasks of a module in a package by the last part of the module, if the
    module was started by `python -m`: "tasks.add" in place of "shop.tasks.add". Tasks of such
    programs may still arrive. Up to version 0.2, a task below a decorator without
    `functools.wraps` had the name of the wrapper."""
    found: dict[str, Runnable] = {}
    twice = set()
    for name, runnable in functions.items():
        qualified = getattr(runnable.function, "__qualname__", "")
        module = name.removesuffix(f".{qualified}")
        if module != name and "." in module:
            former = f"{module.rpartition('.')[2]}.{qualified}"
        elif module == name and "<locals>" in qualified:
            former = import_path(runnable.function)
        else:
            continue
        if former in found:
            twice.add(former)
        found[former] = runnable
    return {name: runnable for name, runnable in found.items() if name not in twice}


def load_workload(target: Target) -> Workload:
    """The workload that a target names. Raises WorkerError."""
    return Workload(load(target), str(target), partial(app_advice, target))


class Work:
    """A workload and how to find it again elsewhere. `thing` is a function, an app, or the
    "module:name" of one. Raises WorkerError."""

    def __init__(self, thing: object) -> None:
        self._thing = thing
        self._target = parse_target(thing) if isinstance(thing, str) else None
        if self._target is not None:
            self.load = load_workload(self._target)
        else:
            self.load = Workload(thing, repr(thing))

    def target(self) -> Target:
        """For another process. Raises WorkerError if it could not be found there."""
        if self._target is not None:
            return self._target
        if isinstance(self._thing, TaskSource):
            return target_of_object(self._thing, getattr(self._thing, "home", None))
        assert callable(self._thing)
        return target_of(self._thing)


class CleanContext:
    """The context variables of the moment in which it is made: after the app's modules were loaded.
    Each run begins with these, and not with those of the run before. The settings of `decimal` are
    among them."""

    def __init__(self) -> None:
        self._base = copy_context()
        self._settings: Any = None
        # One object holds all settings of `decimal`: a copy of the context alone would share it.
        # Most modules never touch them. Then each run has its own without our help.
        if any(variable.name == "decimal_context" for variable in self._base):
            self._decimal: Any = sys.modules["decimal"]
            self._settings = self._decimal.getcontext().copy()

    def new(self) -> Context:
        """A context for one run."""
        context = self._base.copy()
        if self._settings is not None:
            context.run(self._decimal.setcontext, self._settings.copy())
        return context

    def run(self, function: Callable[..., Result], *arguments: Any) -> Result:
        """Calls a function in a context of its own."""
        return self.new().run(function, *arguments)
