"""Graphs as programs build them. Nothing is sent or checked against a cluster before the submit."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from copy import copy
from types import GenericAlias
from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar, cast, overload

from taskq.app.given_options import UNCHANGED, GivenOptions
from taskq.app.graphs.writing import Writer
from taskq.app.handle import AsyncHandle, Handle
from taskq.app.options import CallOptions
from taskq.app.task import Submission
from taskq.client.keywords import takes
from taskq.client.submission import Result, TaskSpec
from taskq.messages.steps import GRAPH_NAME
from taskq.typed.placeholder import Placeholder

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
        submission, plan = Writer(self._ending_with(last)).submission()
        return submission.submit(**plan)

    @overload
    async def submit_async(self, /) -> AsyncHandle[Result]: ...
    @overload
    async def submit_async(self, last: TaskSpec[A] | Graph[A] | Part[A], /) -> AsyncHandle[A]: ...

    async def submit_async(self, last: Any = None, /) -> AsyncHandle:
        """`submit` for asyncio code."""
        submission, plan = Writer(self._ending_with(last)).submission()
        return await submission.submit_async(**plan)

    @overload
    def spec(self, /) -> TaskSpec[Result]: ...
    @overload
    def spec(self, last: TaskSpec[A] | Graph[A] | Part[A], /) -> TaskSpec[A]: ...

    def spec(self, last: Any = None, /) -> TaskSpec:
        """The graph as one task, for `gather`, `App.submit_many` or another graph."""
        submission, plan = Writer(self._ending_with(last)).submission()
        return submission.spec(**plan)

    def s(self, last: TaskSpec | Graph | Part | None = None, /) -> TaskSpec:
        """The graph as one task for a schedule; see `Task.s`."""
        submission, plan = Writer(self._ending_with(last), is_bare=True).submission()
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
