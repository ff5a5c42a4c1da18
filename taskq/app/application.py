"""`taskq.App`: the tasks of a program, by name; submits them, and tells workers what to run.

    import taskq

    app = taskq.App()

    @app.task(queue="images", timeout=60)
    def resize(path, width): ...

    handle = resize.submit("a.png", 200)     taskq worker images:app --concurrency 4
    handle.result(timeout=30)

Importing starts nothing; the connection is made at the first submit, one for the process.
"""

from __future__ import annotations

import importlib
import inspect
import os
import sys
import weakref
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextvars import ContextVar
from functools import partial
from typing import TYPE_CHECKING, Any, ParamSpec, Protocol, Self, TypeVar, overload

from taskq.app.apps import APPS
from taskq.app.arguments import Arguments
from taskq.app.given_options import UNCHANGED, GivenOptions
from taskq.app.handle import AsyncHandle, Decode, Handle
from taskq.app.options import (
    BatchOptions,
    CallOptions,
    DecoratorOptions,
    decorator_options,
    run_rules,
)
from taskq.app.periodic import Periodic, send_declaration
from taskq.app.registration import Registration, place_of
from taskq.app.task import Submission, Task
from taskq.client import Client
from taskq.client.asynchronous import TIMEOUT_SECONDS
from taskq.client.blocking import awaited
from taskq.client.calls.moment import Duration
from taskq.client.features.flow import Blocks, Lanes, Limits
from taskq.client.features.schedules import Schedules
from taskq.client.handle import BaseHandle, source_of
from taskq.client.identifier import TaskIdLike, task_id_bytes
from taskq.client.network.address import APP_URL_VARIABLE
from taskq.client.pipeline import Pipeline
from taskq.client.runtime.current_run import refuse_in_workflow
from taskq.client.submission import TaskSpec
from taskq.client.submitting.keywords import documents, takes, unexpected
from taskq.errors import TaskqError
from taskq.functions.django_setup import prepare_django
from taskq.functions.encryption import Encrypted
from taskq.functions.failure import describe_import, note_own_code
from taskq.functions.function import raw
from taskq.functions.hooks.around import is_coroutine
from taskq.functions.hooks.carry import Carry
from taskq.functions.hooks.hooks import Hooks, around_hook, called_with, plain_hook
from taskq.functions.main_module import import_path, share_main
from taskq.functions.output import kept_level
from taskq.functions.rules import Rules
from taskq.functions.target import WorkerError
from taskq.limits import TASK_NAME_SIZE_MAX
from taskq.loading import load_all
from taskq.messages.catalogue import PublishFunctions
from taskq.messages.schedules import Declared, DeclareRelease
from taskq.messages.steps import WORKFLOW_NAME_SIZE_MAX
from taskq.primitives.exact import exact
from taskq.primitives.tracebacks import hides_variables
from taskq.typed.codec import Codec, codec_named
from taskq.typed.decorators import innermost, layers
from taskq.typed.signature import Types
from taskq.warning import warn_caller

# `taskq.Worker` and `taskq.Graph` are loaded at their first use, which may be by `get_type_hints`.
if TYPE_CHECKING:
    import taskq
else:
    from taskq.loading import root_package as taskq

P = ParamSpec("P")
R = TypeVar("R")
H = TypeVar("H", Handle, AsyncHandle)
Hook = TypeVar("Hook", bound=Callable[..., Any])

_UNKNOWN_TYPES = Types(None)


class MakesTask(Protocol):
    """What `@app.task(...)` gives: makes a task of the function below it."""

    def __call__(self, function: Callable[P, R], /) -> Task[P, R]:
        """The task."""


def _abandon(client: Client) -> None:
    """Closes without waiting: garbage is collected in any thread, which may hold any lock."""
    link = client.core.channel.end()
    if link is not None:
        link.loop.call_soon_threadsafe(link.end)


class App:
    """The tasks of a program.

    `url` is `taskq://KEY@host1:6379,host2:6379`, default `TASKQ_URL`, else
    `taskq://127.0.0.1:6379`. `queue`, `codec` ("json" or "msgpack") are those of tasks that name
    none. With `codec=Encrypted([key])`, all tasks are [encrypted](encryption.md). `include` are
    modules with tasks, which a worker imports. `timeout` is the deadline of each request, repeats
    included. The variable `TASKQ_APP_URL` overrides `url`.

    The context variables in `carry` have the same values in a run as at its submit. They are part
    of unique keys, except for those in `unique_ignores`, such as a request id. With `strict_types`,
    arguments must fit plain annotations such as `int`, too. `name` and `version` tell the cluster
    whose schedules these are, and which code is newer. `keep_logs` is the default of that
    [option](output.md#kept-logs) of a task.
    """

    @hides_variables
    def __init__(
        self,
        url: str | None = None,
        *,
        queue: str = "default",
        codec: str | Encrypted = "json",
        include: Sequence[str] = (),
        timeout: Duration = TIMEOUT_SECONDS,
        carry: Iterable[ContextVar[Any]] = (),
        unique_ignores: Iterable[ContextVar[Any]] | None = None,
        strict_types: bool = False,
        name: str | None = None,
        version: str | int | None = None,
        keep_logs: bool | str | int = False,
    ) -> None:
        self.hooks = Hooks(Carry(carry, unique_ignores))
        self._strict_types = strict_types
        self._log_level = kept_level(keep_logs)
        self._url = url
        self._queue = queue
        self.encryption = codec if isinstance(codec, Encrypted) else None
        self._codec = codec.codec if isinstance(codec, Encrypted) else codec_named(codec)
        self._include = [include] if isinstance(include, str) else list(include)
        self._timeout = timeout
        self._tasks: dict[str, Task[..., Any]] = {}
        # By the id of their list, and their index in it.
        self._defined_hooks: dict[tuple[int, int], Registration] = {}
        # The program may still submit with a definition that another one has replaced.
        self._replaced_queues: list[str] = []
        self._client: Client | None = None
        self._client_url: str | None = None
        # The module that makes the app: pool processes of a worker find it there. Frame 1 is
        # that of the decorator.
        self.home: str | None = sys._getframe(2).f_globals.get("__name__")
        self._periodic = Periodic(name, version, self.home)
        APPS[self] = None

    def __repr__(self) -> str:
        return f"<App of {len(self._tasks)} tasks>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connection; the next submit makes a new one. At the end of the program this
        happens by itself."""
        client, self._client = self._client, None
        if client is not None:
            client.close()

    @property
    def client(self) -> Client:
        """The client that the app submits with; for everything else that clusters can do."""
        client = self._client
        if client is None or self.worker_url() != self._client_url:
            return self._replace_client(client)
        return client

    @hides_variables
    def _replace_client(self, old: Client | None) -> Client:
        if old is not None:
            _abandon(old)
        url = self.worker_url()
        client = Client(url, timeout=self._timeout)
        weakref.finalize(self, _abandon, client)
        self._client_url, self._client = url, client
        return client

    @property
    def tasks(self) -> Mapping[str, Task[..., Any]]:
        """The tasks by name."""
        return dict(self._tasks)

    @property
    def limits(self) -> Limits:
        """The rate and concurrency limits of the cluster."""
        return self.client.limits

    @property
    def lanes(self) -> Lanes:
        """The lanes of the cluster, and their weights."""
        return self.client.lanes

    @property
    def blocks(self) -> Blocks:
        """The kinds of task that the cluster holds back."""
        return self.client.blocks

    @property
    def schedules(self) -> Schedules[Handle]:
        """The schedules of the cluster: tasks that it submits periodically."""
        client = self.client
        return Schedules(client.core.schedules, partial(self._handle, Handle, client))

    @property
    def periodic(self) -> Periodic:
        """Gives a task a schedule, which workers declare when they start: `@app.periodic(cron=...)`
        above `@app.task`, or `app.periodic(task.s(7), every=600, name=...)`. The options are those
        of `Schedules.put`."""
        return self._periodic

    def sync_schedules(self, *, force: bool = False) -> Declared:
        """Declares the schedules in code as a worker does: for tests and deploys. With `force`
        the app has only this code's schedules and published functions, whatever the cluster had."""
        from taskq.app.publishing import send_publication

        release = self.worker_schedules()._replace(force=force)
        declared = send_declaration(self.client, release)
        if force:
            send_publication(self.client, self.worker_catalogue(release))
        for text in declared.warnings:
            warn_caller(text)
        return declared

    # --- making tasks -----------------------------------------------------------------------------

    @overload
    def task(self, function: Callable[P, R], /) -> Task[P, R]: ...

    @overload
    @takes(DecoratorOptions)
    def task(self, /) -> MakesTask: ...

    @overload
    @takes(BatchOptions)
    def task(self, /) -> Callable[[Callable[..., Any]], Task[..., Any]]: ...

    @documents(BatchOptions)
    def task(self, function: Callable[..., Any] | None = None, /, **options: Any) -> Any:
        """Makes a function a task: `@app.task` or `@app.task(queue="mails", max_retries=5)`.

        The keywords are the [options of a task](reference.md#options-of-a-task). They are the
        defaults for its submits; `Task.options` overrides them. `timeout` is another name for
        `run_timeout`, the limit of one run.

        Defining a function again, as a notebook does, replaces its task. Raises ValueError or
        TypeError, naming the task and the argument, also if another function has the name.
        """
        return self._decorate(Task, function, options)

    @overload
    def workflow(self, function: Callable[P, R], /) -> Task[P, R]: ...

    @overload
    @takes(DecoratorOptions)
    def workflow(self, /) -> MakesTask: ...

    @documents(DecoratorOptions)
    def workflow(self, function: Callable[..., Any] | None = None, /, **options: Any) -> Any:
        """Makes a function a [workflow](workflows.md): a task that may make steps and children,
        sleep, and wait for signals. It takes the options of `task`, except for `batch`.

        Each step has the task's retries, and `timeout` limits one run, not the waits between runs.
        """
        from taskq.app.workflow import Workflow

        for name in options.keys() & {"batch", "batch_wait"}:
            raise unexpected("App.workflow", name)
        return self._decorate(Workflow, function, options)

    def _decorate(
        self,
        kind: type[Task[..., Any]],
        function: Callable[..., Any] | None,
        options: Mapping[str, Any],
    ) -> Any:
        def make(function: Callable[..., Any]) -> Task[..., Any]:
            name = exact(options.get("name")) or _name_of(function)
            try:
                if not isinstance(name, str):
                    raise TypeError(f"name: must be a string, not {type(name).__name__}")
                given = decorator_options(options, self._queue)
                rules = run_rules(given, self._log_level)
                settings = GivenOptions.of_decorator(given)
                codec = self._codec if given["codec"] is None else codec_named(given["codec"])
            except (TypeError, ValueError) as error:
                title = name if isinstance(name, str) else _name_of(function)
                raise type(error)(f"{title}: {error}") from None
            made = self._make(kind, function, name, codec, settings, rules, is_raw=given["raw"])
            made._registration = Registration(function, {**given, "decorator": kind})
            known = self._tasks.get(name)
            if known is not None and made._registration.replace_task(known._registration, name):
                self._replaced_queues.append(known.queue)
            self._tasks[name] = made
            note_own_code(innermost(function))
            return made

        return make if function is None else make(function)

    def _make(
        self,
        kind: type[Task[..., Any]],
        function: Callable[..., Any],
        name: str,
        codec: Codec,
        settings: GivenOptions,
        rules: Rules,
        *,
        is_raw: bool,
    ) -> Task[..., Any]:
        if isinstance(function, Task) or not callable(function):
            raise TypeError(f"{name}: a task must be a function, not {function!r}")
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(
                f"{name}: a generator would never run; return a list in place of `yield`"
            )
        size_max = TASK_NAME_SIZE_MAX if kind is Task else WORKFLOW_NAME_SIZE_MAX
        if len(name.encode()) > size_max:
            raise ValueError(f"name: must have at most {size_max} bytes, not {name!r}")
        types = Types(function, strict=self._strict_types, batched=bool(rules.batch))
        if rules.batch and types.signature and len(types.signature.parameters) != 1:
            raise TypeError(f"{name}: with batch, the function must take one argument, the list")
        rules = rules._replace(types=types, encryption=self.encryption)
        return kind(self, name, raw(function) if is_raw else function, codec, settings, rules)

    # --- hooks: each may be a plain function or async, whatever the task is -----------------------

    def around_submit(self, hook: Hook) -> Hook:
        """Adds `hook(submission, call_next)` around each submit. It gets a PendingSubmit, and
        returns `call_next(submission)`: the handle, or for `Task.spec` the TaskSpec. It may also
        be a context manager that takes the submission."""
        return self._add_hook(self.hooks.around_submit, hook, around_hook(hook, "submission"))

    def around_run(self, hook: Hook) -> Hook:
        """Adds `hook(run, call_next)` around each run. It gets a TaskContext, and returns
        `call_next()`, the result. The hook that was added first is the outermost. It may also be a
        context manager that takes the run."""
        return self._add_hook(self.hooks.around_run, hook, around_hook(hook, "run"))

    def on_failure(self, hook: Hook) -> Hook:
        """Adds `hook(run, error)`, which is called for each failed run. `run.is_last_try` is
        false if a retry follows."""
        return self._add_hook(self.hooks.on_failure, hook, plain_hook(hook, "run", "error"))

    def on_process_start(self, hook: Hook) -> Hook:
        """Adds `hook()`, which each process of a worker calls before its first run. If it has a
        `yield` or is a context manager, the rest runs when the process ends."""
        return self._add_hook(self.hooks.on_process_start, hook, called_with(hook))

    def on_process_stop(self, hook: Hook) -> Hook:
        """Adds `hook()`, which each process of a worker calls after its last run."""
        return self._add_hook(self.hooks.on_process_stop, hook, plain_hook(hook))

    def _add_hook(
        self, hooks: list[Callable[..., Any]], hook: Hook, called: Callable[..., Any]
    ) -> Hook:
        """Adds `called`, which stands for `hook`. A hook that is defined again replaces itself."""
        definition = Registration(hook, {})
        known = (self._defined_hooks.get((id(hooks), at)) for at in range(len(hooks)))
        replaced = (at for at, one in enumerate(known) if one and definition.replaces_hook(one))
        index = next(replaced, len(hooks))
        hooks[index : index + 1] = [called]
        self._defined_hooks[id(hooks), index] = definition
        return hook

    # --- submitting -------------------------------------------------------------------------------

    def by_name(self, name: str) -> Submission[..., Any]:
        """The task of this name, for `options` and `submit`. Its function may be in another
        program. Then it has the app's queue and the default options."""
        name = exact(name)
        if type(name) is not str or not name:
            raise TypeError(f"name: must be the name of a task, such as 'shop.add', not {name!r}")
        if name in self._tasks:
            return self._tasks[name]
        arguments = Arguments(name, _UNKNOWN_TYPES, self._codec, encryption=self.encryption)
        return Submission(self, name, arguments, GivenOptions({"queue": self._queue}))

    def submit(self, name: str, /, *args: Any, **kwargs: Any) -> Handle:
        """Short for `app.by_name(name).submit(...)`."""
        return self.by_name(name).submit(*args, **kwargs)

    async def submit_async(self, name: str, /, *args: Any, **kwargs: Any) -> AsyncHandle:
        """`submit` for asyncio code."""
        return await self.by_name(name).submit_async(*args, **kwargs)

    @takes(CallOptions, default=UNCHANGED)
    def graph(self, **options: Any) -> taskq.Graph[None]:
        """A new, empty [graph](graphs.md). The keywords are options of the graph's own task."""
        graph: taskq.Graph[None] = taskq.Graph(self)
        return graph.options(**options) if options else graph

    def submit_spec(self, spec: TaskSpec, arguments: Arguments) -> Handle:
        """What `Task.submit` does."""
        client = self.client
        made = client.submit_spec(spec)
        if any(map(is_coroutine, self.hooks.around_submit)):
            _ = made.id  # such a hook runs on the client's loop, where it cannot wait for that
        return self._handle(Handle, client, made, arguments.result)

    async def submit_spec_async(self, spec: TaskSpec, arguments: Arguments) -> AsyncHandle:
        """What `Task.submit_async` does."""
        client = self.client
        made = await awaited(client).submit_spec(spec)
        return self._handle(AsyncHandle, client, made, arguments.result)

    def pipeline(self, *, timeout: Duration | None = None, retry_full: bool = False) -> Pipeline:
        """`with app.pipeline():` makes the submits of the app's tasks in the block return at once.
        All are on disk when the block ends; see `Client.pipeline`."""
        refuse_in_workflow("pipeline")
        return self.client.pipeline(timeout=timeout, retry_full=retry_full)

    def submit_many(
        self,
        specs: Iterable[TaskSpec],
        *,
        timeout: Duration | None = None,
        retry_full: bool = False,
    ) -> list[Handle | TaskqError]:
        """Submits many tasks, made by `Task.spec`, in few frames; for each, in order, its handle or
        what went wrong. `timeout` (default: the app's) is for all of them together; `retry_full`
        waits for room within it instead of giving QueueFull for those that found none."""
        refuse_in_workflow("submit_many")
        client = self.client
        outcomes = client.submit_many(specs, timeout=timeout, retry_full=retry_full)
        return self._handles(Handle, client, outcomes)

    async def submit_many_async(
        self,
        specs: Iterable[TaskSpec],
        *,
        timeout: Duration | None = None,
        retry_full: bool = False,
    ) -> list[AsyncHandle | TaskqError]:
        """`submit_many` for asyncio code."""
        refuse_in_workflow("submit_many_async")
        client = self.client
        outcomes = await awaited(client).submit_many(specs, timeout=timeout, retry_full=retry_full)
        return self._handles(AsyncHandle, client, outcomes)

    def _handle(
        self, kind: type[H], client: Client, made: BaseHandle[Any], decode: Decode | None = None
    ) -> H:
        return kind(client, source_of(made) or made.id.bytes, decode, self)

    def _handles(self, kind: type[H], client: Client, outcomes: list[Any]) -> list[H | TaskqError]:
        return [
            one if isinstance(one, TaskqError) else self._handle(kind, client, one)
            for one in outcomes
        ]

    def handle(self, task_id: TaskIdLike) -> Handle:
        """The handle of a task that was submitted before, perhaps elsewhere. Asks nothing yet."""
        return Handle(self.client, task_id_bytes(task_id), None, self)

    def async_handle(self, task_id: TaskIdLike) -> AsyncHandle:
        """`handle` for asyncio code."""
        return AsyncHandle(self.client, task_id_bytes(task_id), None, self)

    # --- working ----------------------------------------------------------------------------------

    def worker(
        self, queues: str | Sequence[str] | Mapping[str, int] = (), **options: Any
    ) -> taskq.Worker:
        """A worker for the app's tasks; `options` as for `taskq.Worker`. `.run()` starts it."""
        return taskq.Worker(None, self, queues, **options)

    def worker_functions(self) -> dict[str, Callable[..., Any]]:
        """The functions by task name, those of `include` among them. Raises WorkerError."""
        load_all()  # before the worker forks or runs a task
        in_main = self.home == "__main__"
        if in_main:
            share_main()
        for module in self._include:
            try:
                prepare_django()
                importlib.import_module(module)
            except Exception as error:
                why = describe_import(error)
                raise WorkerError(f"Cannot include {module}:\n{why}") from error
        if in_main:
            self._tasks = {**self._tasks_of_twin(), **self._tasks}
        return {name: task.function for name, task in self._tasks.items()}

    def _tasks_of_twin(self) -> dict[str, Task[..., Any]]:
        """The tasks of the same app in a second copy of the module that runs as `__main__`: other
        modules have imported it by its name before the worker was started. Takes over the hooks
        and schedules that they have added."""
        main, twin = sys.modules["__main__"], share_main()
        for name, value in list(vars(main).items()):
            other = getattr(twin, name, None)
            if value is self and isinstance(other, App):
                for ours, theirs in zip(self.hooks.lists(), other.hooks.lists(), strict=True):
                    ours += [
                        hook
                        for hook in theirs
                        if hook not in ours and place_of(hook)[0] != other.home
                    ]
                self._periodic.adopt(other._periodic)
                return other._tasks
        return {}

    def worker_rules(self, name: str) -> Rules:
        """What the task of this name says about its runs."""
        return self._tasks[name].rules

    def worker_graph(self) -> Task[..., Any]:
        """The built-in workflow that runs graphs."""
        from taskq.app.graph_run import graph_workflow

        return graph_workflow(self)

    def worker_hooks(self) -> Hooks:
        """The hooks of all tasks."""
        return self.hooks

    def worker_schedules(self) -> DeclareRelease:
        """The schedules in code."""
        self.worker_functions()
        return self._periodic.declaration(self, self._tasks)

    def worker_catalogue(self, release: DeclareRelease) -> PublishFunctions:
        """The options and types of the tasks. `release` is what `worker_schedules` returns."""
        from taskq.app.publishing import publication

        return publication(list(self._tasks.values()), release)

    def worker_queues(self) -> list[str]:
        """The queues that the tasks name, in the order of the tasks."""
        queues = [task.queue for task in self._tasks.values()]
        return list(dict.fromkeys(queues + self._replaced_queues))

    def worker_url(self) -> str | None:
        """Where the cluster is, if the app says so."""
        return os.environ.get(APP_URL_VARIABLE) or self._url


def _name_of(function: Callable[..., Any]) -> str:
    # A wrapper without `functools.wraps` has the same name for all the functions below it.
    named = (
        one
        for one in layers(function)
        if "<locals>" not in getattr(one, "__qualname__", "<locals>")
    )
    return import_path(next(named, function))
