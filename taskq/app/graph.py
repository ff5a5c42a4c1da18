"""Graphs: tasks that need each other's results, as programs build them.

Nothing is sent or checked against a cluster before the submit. Then the graph is written as a plan
(`taskq/workflows/plan.py`), the payload of one built-in workflow (`graph_run.py`).
"""

from __future__ import annotations

import base64
from collections.abc import Callable, Iterable, Mapping, Sequence
from copy import copy
from datetime import timedelta
from functools import cached_property
from types import GenericAlias
from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar, cast, overload
from uuid import UUID

from taskq.app.apps import APPS, app_for, encryption_for, task_of
from taskq.app.arguments import Arguments, OpenSpec
from taskq.app.given_options import UNCHANGED, GivenOptions
from taskq.app.handle import AsyncHandle, Handle
from taskq.app.options import CallOptions
from taskq.app.oversize import oversize_as_value_error
from taskq.app.task import Submission
from taskq.client.identifier import task_id_bytes
from taskq.client.submission import Result, TaskSpec, maker_of, options_set_in
from taskq.client.submitting.habits import SUBMIT_HABITS, advises
from taskq.client.submitting.keywords import takes
from taskq.functions.encryption import Encrypted, find_key, opened_spec
from taskq.limits import CONTENT_SIZE_MAX, HIDE_ARGS_HEADER
from taskq.messages import sealed
from taskq.messages.steps import GRAPH_NAME
from taskq.typed.codec import CONTENT_TYPE_HEADER, JSON, MSGPACK, Codec, codec_of, json_data
from taskq.typed.placeholder import Placeholder
from taskq.typed.shape import Shape
from taskq.typed.signature import Types
from taskq.workflows.plan import RESULT_KEY, check_size, check_step, filled
from taskq.workflows.runs.run import running_workflow
from taskq.workflows.runs.size_limits import payload_size_max, too_large
from taskq.workflows.runs.values import Schema

if TYPE_CHECKING:
    from taskq.app.application import App

A = TypeVar("A")
B = TypeVar("B")
C = TypeVar("C")
D = TypeVar("D")
E = TypeVar("E")
Argument_contra = TypeVar("Argument_contra", contravariant=True)
Returned_co = TypeVar("Returned_co", covariant=True)


class Part(Generic[Result]):
    """A task in a graph, or a graph in a graph. Made by `Graph.add`."""

    __module__ = "taskq"
    if not TYPE_CHECKING:
        __class_getitem__ = classmethod(GenericAlias)

    def __init__(
        self,
        work: Any,
        after: Iterable[Part[Any]] = (),
        name: str | None = None,
        fed: Part[Any] | None = None,
    ) -> None:
        if isinstance(work, Graph):  # as it is now
            work = work._with(_parts=list(work._parts))
        elif not (isinstance(work, TaskSpec | Submission) or callable(work)):
            kind = type(work).__name__
            raise TypeError(f"a part of a graph must be task.spec(...) or a graph, not {kind}")
        self._work, self._after, self._name = work, tuple(after), name
        # The part whose result a task or function is called with.
        self._fed = fed

    def __repr__(self) -> str:
        name = self._name or getattr(self._work, "name", None)
        return f"<Part {name or repr(self._work)}>"

    @property
    def value(self) -> Result:
        """A placeholder for the part's result. Pass it to the `spec` of later parts: as an
        argument, or inside a list, dict or dataclass. It has no value of its own."""
        return cast("Result", Placeholder(self))


@advises(SUBMIT_HABITS)
class Graph(Generic[Result]):
    """Tasks that need each other's results, submitted as one task. Made by `App.graph`, `chain`
    and `group`; see [Graphs](graphs.md).

    `submit`, `spec` and `s` take the last part, whose result is that of the graph. They leave the
    graph as it is, and raise TypeError or ValueError if it cannot be written or is too large.
    """

    __module__ = "taskq"
    if not TYPE_CHECKING:
        __class_getitem__ = classmethod(GenericAlias)

    def __init__(self, app: App | None = None) -> None:
        self._app = app
        self._parts: list[Part[Any]] = []
        # None, a placeholder, or a list of them.
        self._result: Any = None
        self._options: tuple[Mapping[str, Any], ...] = ()

    def __repr__(self) -> str:
        return f"<Graph of {len(self._parts)} parts>"

    def add(
        self,
        work: TaskSpec[A] | Graph[A],
        /,
        *,
        after: Part[Any] | Iterable[Part[Any]] = (),
        name: str | None = None,
    ) -> Part[A]:
        """Adds `task.spec(...)`, or the parts of another graph. It starts when the parts whose
        `value` it takes have completed, and those in `after`. `name` is that of its step; by
        default the task's name, with a number from its second use."""
        earlier = [after] if isinstance(after, Part) else list(after)
        for one in earlier:
            if not isinstance(one, Part):
                raise TypeError(f"after: must be parts of the graph, not {type(one).__name__}")
        part: Part[A] = Part(work, earlier, name)
        self._parts.append(part)
        return part

    @takes(CallOptions, default=UNCHANGED)
    def options(self, **options: Any) -> Graph[Result]:
        checked = {name: one for name, one in options.items() if name != "step"}
        GivenOptions({"queue": ""}).changed(checked, GRAPH_NAME)
        return self._with(_options=(*self._options, options))

    @overload
    def submit(self, /) -> Handle[Result]: ...
    @overload
    def submit(self, last: TaskSpec[A] | Graph[A] | Part[A], /) -> Handle[A]: ...

    def submit(self, last: Any = None, /) -> Handle:
        """Submits the graph. In the code of a workflow it makes a child."""
        submission, plan = _PlanWriter(self._ending_with(last)).submission()
        with oversize_as_value_error():
            return submission.submit(**plan)

    @overload
    async def submit_async(self, /) -> AsyncHandle[Result]: ...
    @overload
    async def submit_async(self, last: TaskSpec[A] | Graph[A] | Part[A], /) -> AsyncHandle[A]: ...

    async def submit_async(self, last: Any = None, /) -> AsyncHandle:
        """`submit` for asyncio code."""
        submission, plan = _PlanWriter(self._ending_with(last)).submission()
        with oversize_as_value_error():
            return await submission.submit_async(**plan)

    @overload
    def spec(self, /) -> TaskSpec[Result]: ...
    @overload
    def spec(self, last: TaskSpec[A] | Graph[A] | Part[A], /) -> TaskSpec[A]: ...

    def spec(self, last: Any = None, /) -> TaskSpec:
        """The graph as one task, for `gather`, `App.submit_many` or another graph."""
        submission, plan = _PlanWriter(self._ending_with(last)).submission()
        return submission.spec(**plan)

    def s(self, last: TaskSpec | Graph | Part | None = None, /) -> TaskSpec:
        """The graph as one task for a schedule; see `Task.s`."""
        submission, plan = _PlanWriter(self._ending_with(last), is_bare=True).submission()
        return submission.s(**plan)

    def _ending_with(self, last: Any) -> Graph[Any]:
        if last is None:
            return self
        if isinstance(last, Part):
            return self._with(_result=last.value)
        part: Part[Any] = Part(last)
        return self._with(_parts=[*self._parts, part], _result=part.value)

    def _with(self, **changes: Any) -> Graph[Any]:
        other = copy(self)
        vars(other).update(changes)
        return other


class _TakesOne(Protocol[Argument_contra, Returned_co]):
    """A task that can be called with one argument. A graph has such a `spec`, but no name."""

    _name: str

    def spec(self, value: Argument_contra, /) -> TaskSpec[Returned_co]: ...


class _TakesNone(Protocol[Returned_co]):
    """A task that needs no argument, or a graph."""

    def spec(self, /) -> TaskSpec[Returned_co]: ...


if TYPE_CHECKING:
    # These begin a chain or are members of a group.
    _First = TaskSpec[A] | Graph[A] | _TakesNone[A]
    # These follow a result of type A.
    _Link = _TakesOne[A, B] | TaskSpec[B] | Graph[B] | Callable[[A], TaskSpec[B] | Graph[B]]


@overload
def chain(first: _First[A], /) -> Graph[A]: ...
@overload
def chain(first: _First[A], second: _Link[A, B], /) -> Graph[B]: ...
@overload
def chain(first: _First[A], second: _Link[A, B], third: _Link[B, C], /) -> Graph[C]: ...
@overload
def chain(
    first: _First[A], second: _Link[A, B], third: _Link[B, C], fourth: _Link[C, D], /
) -> Graph[D]: ...
@overload
def chain(
    first: _First[A],
    second: _Link[A, B],
    third: _Link[B, C],
    fourth: _Link[C, D],
    fifth: _Link[D, E],
    /,
) -> Graph[E]: ...
@overload
def chain(a: Any, b: Any, c: Any, d: Any, e: Any, f: Any, /, *more: Any) -> Graph[Any]: ...
@overload
def chain(first: _TakesOne[Any, Any], /, *links: Any) -> Graph[Any]: ...
@overload
def chain(links: Iterable[Any] = (), /) -> Graph[Any]: ...


def chain(*links: Any) -> Graph[Any]:
    """A graph whose parts run one after the other. Its result is that of the last.

    A task is called with the result before it, and so is a function that returns a spec or graph:
    `chain(fetch.spec(url), lambda image: thumb.spec(image, 64), store)`. A spec has all its
    arguments already. The links may also be passed as one iterable.
    """
    graph: Graph[Any] = Graph()
    before: Part[Any] | None = None
    for link in _listed(links):
        before = Part(link, () if before is None else [before], fed=before)
        graph._parts.append(before)
        graph._result = before.value
    return graph


@overload
def group(members: Iterable[_First[A]], /) -> Graph[list[A]]: ...
@overload
def group(*members: _First[A]) -> Graph[list[A]]: ...
@overload
def group(*members: _Link[Any, A]) -> Graph[list[A]]: ...


def group(*members: Any) -> Graph[list[Any]]:
    """A graph whose parts run side by side. Its result is the list of theirs, in the same order.

    The members are specs or graphs, and may be passed as one iterable. In a chain they may also be
    tasks or functions, which all get the result before the group.
    """
    graph: Graph[list[Any]] = Graph()
    graph._parts = [Part(member) for member in _listed(members)]
    graph._result = [part.value for part in graph._parts]
    return graph


def _listed(given: tuple[Any, ...]) -> Iterable[Any]:
    is_iterable = len(given) == 1 and isinstance(given[0], Iterable)
    return (
        cast("Iterable[Any]", given[0]) if is_iterable and not isinstance(given[0], str) else given
    )


# --- from a graph to its plan ---------------------------------------------------------------------

# Where a value comes from: the index of a part of the plan, a list of such, or None.
_Origin = Any


def _plan(parts: Any, result: Any) -> None:
    """The signature that hooks and unique keys see."""


_PLAN_TYPES = Types(_plan)


class _PlanWriter:
    """Writes one plan, with the graphs inside it flattened. With `is_bare`, no hook sees a part,
    and no variable is carried.

    Raises TypeError or ValueError.
    """

    def __init__(self, graph: Graph[Any], *, is_bare: bool = False) -> None:
        self._graph, self._is_bare = graph, is_bare
        self._parts: list[dict[str, Any]] = []
        self._sources: list[Submission[..., Any] | None] = []
        self._codec = JSON
        # For each encrypted part, the keys of its app.
        self._encryptions: list[Encrypted] = []
        self._steps: dict[str, None] = {}
        # The indices that later parts need.
        self._needed: set[int] = set()
        # For each part of a graph: its value, and the indices that have ended when it has.
        self._written: dict[Part[Any], tuple[_Origin, list[int]]] = {}
        self._result, _ = self._add_graph(graph, [], None)

    def submission(self) -> tuple[Submission[..., Any], dict[str, Any]]:
        """The graph as a task, and its keyword arguments."""
        app = self._app()
        given: dict[str, Any] = {"queue": self._queue(app)}
        carried = {} if self._is_bare else app.hooks.carry.headers()
        for part in self._parts:
            if headers := part.pop("headers", None):
                if HIDE_ARGS_HEADER in headers:
                    given["hide_args"] = True
                # The graph passes its own on. So they are not part of its unique key twice.
                if own := {key: one for key, one in headers.items() if carried.get(key) != one}:
                    part["headers"] = own
        arguments = _PlanArguments(self._codec, self._reader(self._result), app.encryption)
        submission: Submission[..., Any] = Submission(
            app, GRAPH_NAME, arguments, GivenOptions(given)
        )
        for options in self._graph._options:
            submission = submission.options(**options)
        return submission, {"parts": self._parts, "result": _marked(self._result)}

    def _app(self) -> App:
        apps = list(dict.fromkeys(one._app for one in self._sources if one is not None))
        app = self._graph._app or (apps[0] if apps else self._any_app())
        if any(other.worker_url() != app.worker_url() for other in apps):
            raise ValueError(f"{GRAPH_NAME}: its parts must be tasks of one cluster")
        key_id = "" if app.encryption is None else app.encryption.first.id
        if not all(find_key(one, key_id) for one in self._encryptions):
            raise ValueError(
                f"{GRAPH_NAME}: its encrypted parts must have the first key of the graph's app; "
                "add them to app.graph() of their own app"
            )
        return app

    def _any_app(self) -> App:
        """For a chain or group in which no app has a part."""
        try:
            return app_for(None)
        except TypeError:
            if self._parts or not APPS:
                raise TypeError("no app has these tasks; add them to app.graph()") from None
            return list(APPS)[-1]  # an empty graph has the same result in every cluster

    def _queue(self, app: App) -> str:
        """A queue that workers of the app serve: another program could not run the graph."""
        own = (part for part in self._parts if part["name"] in app._tasks)
        queue: str = next((part["queue"] for part in own), "")
        return queue or next(iter(app.worker_queues()), app._queue)

    def _reader(self, origin: _Origin) -> Callable[[Any], Any]:
        """What makes the values of the result from its data."""
        if isinstance(origin, list):
            readers = [self._reader(one) for one in origin]
            return lambda data: [read(one) for read, one in zip(readers, data, strict=True)]
        source = None if origin is None else self._sources[origin]
        return (lambda data: data) if source is None else source._arguments.result_of

    # --- flattening -------------------------------------------------------------------------------

    def _add_graph(
        self, graph: Graph[Any], after: list[int], fed: Part[Any] | None
    ) -> tuple[_Origin, list[int]]:
        """`fed` is the part whose result goes to tasks that were given without arguments."""
        first, own = len(self._parts), set(graph._parts)
        for part in graph._parts:
            needs = [index for other in part._after for index in self._find(other)[1]]
            if own.isdisjoint(part._after):  # else that one comes after them
                needs += after
            self._written[part] = self._add(part._work, part._name, needs, part._fed or fed)
        ends = [index for index in range(first, len(self._parts)) if index not in self._needed]
        return filled(graph._result, lambda part: self._find(part)[0]), ends or after

    def _add(
        self, work: Any, name: str | None, after: list[int], fed: Part[Any] | None
    ) -> tuple[_Origin, list[int]]:
        args = () if fed is None else (Placeholder(fed),)
        if isinstance(work, Submission):
            work = work.s(*args) if self._is_bare else work.spec(*args)
        elif callable(work):
            work, fed = work(*args), None
        if isinstance(work, Graph):
            if name is None and not work._options:
                return self._add_graph(work, after, fed)
            work = work.s() if self._is_bare else work.spec()
        if not isinstance(work, TaskSpec):
            problem = f"must return task.spec(...) or a graph, not {type(work).__name__}"
            raise TypeError(f"a function in a chain {problem}; is it a task of an app?")
        self._add_spec(work, name, after)
        return len(self._parts) - 1, [len(self._parts) - 1]

    def _find(self, part: Part[Any]) -> tuple[_Origin, list[int]]:
        if part not in self._written:
            raise ValueError(
                f"{part!r} belongs to another graph. A graph with a name or options of its own "
                "cannot use the parts around it"
            )
        return self._written[part]

    # --- one part ---------------------------------------------------------------------------------

    def _add_spec(self, spec: TaskSpec[Any], name: str | None, after: list[int]) -> None:
        source = task_of(self._graph._app, spec)
        part: dict[str, Any] = {"name": spec.name, "queue": spec.queue}
        encryption = None if source is None else source._arguments.encryption
        if sealed.is_encrypted(spec.headers or {}):  # the plan is encrypted as a whole
            encryption = encryption or encryption_for(self._graph._app)
            spec = opened_spec(encryption, spec)
        if encryption is not None:
            part["encrypted"] = True
            self._encryptions.append(encryption)
        if name is None and source is not None:
            name = source._step
        if name is not None:
            check_step(name, self._steps)
            part["step"], self._steps[name] = name, None
        inputs: set[int] = set()
        part |= self._body(spec, inputs)
        if others := [index for index in dict.fromkeys(after) if index not in inputs]:
            part["after"] = others
        if isinstance(spec, OpenSpec) and spec.keys is not None:
            part["keys"] = _plain(spec.keys)
        self._needed.update(inputs, after)
        self._parts.append(part | _plain(options_set_in(spec)))
        self._sources.append(source)

    def _body(self, spec: TaskSpec[Any], inputs: set[int]) -> dict[str, Any]:
        """The fields with the arguments. Adds the parts whose results they take to `inputs`."""
        codec = codec_of((spec.headers or {}).get(CONTENT_TYPE_HEADER))
        if codec is not JSON:
            self._codec = MSGPACK
        body: dict[str, Any]
        if isinstance(spec, OpenSpec):
            body = spec.body if codec is not None else {"payload": spec.body}
        elif codec is None or maker_of(spec) is None:
            spec.command()  # nothing has checked it yet
            return {"payload_base64": base64.b64encode(spec.payload).decode()}
        else:
            body = codec.decode(spec.payload) if spec.payload else {}
            if spec.name == GRAPH_NAME or RESULT_KEY.encode() not in spec.payload:
                return body
        body = filled(body, lambda part: _marked(self._find(part)[0], inputs), escapes=True)
        return body


def _marked(origin: _Origin, indices: set[int] | None = None) -> Any:
    """As a plan refers to a value."""
    if isinstance(origin, list):
        return [_marked(one, indices) for one in origin]
    if origin is None:
        return None
    if indices is not None:
        indices.add(origin)
    return {RESULT_KEY: origin}


def _plain(options: Mapping[str, Any]) -> dict[str, Any]:
    plain: dict[str, Any] = {}
    for name, value in options.items():
        if isinstance(value, timedelta):
            plain[name] = value.total_seconds()
        elif name == "task_id":
            plain[name] = str(UUID(bytes=task_id_bytes(value)))
        elif isinstance(value, set | frozenset):
            plain[name] = json_data(sorted(value, key=str), name)
        elif name != "headers":
            plain[name] = json_data(value, name)
        elif value:
            plain[name] = dict(value)
    return plain


class _Results(Shape):
    def __init__(self, read: Callable[[Any], Any]) -> None:
        self._read = read

    def read(self, data: Any) -> Any:
        return self._read(data)


class _PlanArguments(Arguments):
    """The arguments of one graph. Its result has the types of the parts that it is made of."""

    def __init__(
        self, codec: Codec, read: Callable[[Any], Any], encryption: Encrypted | None
    ) -> None:
        super().__init__(GRAPH_NAME, _PLAN_TYPES, codec, encryption=encryption)
        self._read = read
        self._run = running_workflow()  # hooks and `pack` run outside of it

    def pack(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bytes:
        """The parts have been checked one by one."""
        payload = self.codec.encode({"kwargs": kwargs})
        overhead = 0 if self.encryption is None else sealed.OVERHEAD
        size = len(payload) + overhead
        run = self._run
        size_max = CONTENT_SIZE_MAX if run is None else payload_size_max(run, size)
        try:
            check_size(size, len(kwargs["parts"]), size_max)
        except ValueError as error:
            if run is None:
                raise
            failure = too_large(str(error))
            raise failure from failure.__cause__
        return payload

    @cached_property
    def form(self) -> Schema:
        return Schema(self.codec, _Results(self.result_of), self.encryption)

    def result_of(self, data: Any) -> Any:
        try:
            return self._read(data)
        except (TypeError, ValueError):  # it has joined another graph with its unique key
            return data
