"""The signature with which a decorated function is really called.

`functools.wraps` makes a wrapper claim the signature of the function below it, even if it passes
that function an argument of its own. A wrapper without it claims `(*args, **kwargs)`. So the
wrapper's source is read, never run, for its calls of the function:

    function(*args, **kwargs)                the signature of the function
    function(session, *args, **kwargs)       without the first parameter
    function(*args, session=..., **kwargs)   without `session`

A parameter that the wrapper passes on as it is has the annotation of the function below, and so has
a result that it returns as it is. Otherwise the wrapper's own annotation counts.

If that tells nothing, the claimed signature counts, and `Callee.doubt` names the decorator.
"""

from __future__ import annotations

import ast
import contextlib
import functools
import inspect
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator
from inspect import Parameter, Signature
from types import CodeType, FunctionType
from typing import Any, NamedTuple, TypeVar, get_origin

from taskq.typed.annotations import evaluate
from taskq.typed.declarations import declared_signature
from taskq.typed.shape import Shape

Function = Callable[..., Any]

_POSITIONAL = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
_VARIABLE = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)

_FunctionNode = ast.FunctionDef | ast.AsyncFunctionDef

# `runner(function, ...)` and `adapter(function)(...)` stand for `function(...)`.
_RUNNERS = {"to_thread", "run_in_threadpool"}
_ADAPTERS = {"sync_to_async", "async_to_sync"}
# `waiter(coroutine, ...)` gives the result of the coroutine.
_WAITERS = {"asyncio.run", "asyncio.wait_for", "asyncio.shield"}


class _Supplied:
    """The default of a parameter that a decorator fills in if the caller does not."""

    def __repr__(self) -> str:
        return "<from its decorator>"


class Callee(NamedTuple):
    """How a function is called. `doubt`: a decorator of which it is not known what it passes."""

    signature: Signature
    doubt: str = ""


def callee_of(function: Function, above: tuple[int, ...] = ()) -> Callee:
    """Raises ValueError for a function that does not tell its signature. `above` has the ids of
    the wrappers that have led here."""
    inner = None if id(function) in above else _called_by(function)
    if inner is None or getattr(function, "__signature__", None) or inspect.ismethod(function):
        return Callee(declared_signature(function))
    below, wrapper = callee_of(inner, (*above, id(function))), _Wrapper(function)
    if _is_async_to_sync(function):
        return below
    try:
        return below._replace(signature=wrapper.signature(inner, below.signature))
    except ValueError:
        if _wrapped_by(function) is None:
            return Callee(wrapper.own_signature())
        return Callee(wrapper.claimed(inner, below.signature), below.doubt or wrapper.title)


def layers(
    function: Function, below: Callable[[Function], Function | None] | None = None
) -> Iterator[Function]:
    """A function, and each one below it."""
    found: Function | None = function
    seen = set()
    while found is not None and id(found) not in seen:
        seen.add(id(found))
        yield found
        found = (below or _wrapped_by)(found)


def innermost(function: Function) -> Function:
    """The function below all decorators, whose annotations `callee_of` has."""
    return list(layers(function, _called_by))[-1]


def _wrapped_by(function: Function) -> Function | None:
    """The function directly below a decorator's wrapper; None if `function` is no wrapper."""
    inner: Function | None = getattr(function, "__wrapped__", None)
    if inner is not None or not inspect.isfunction(function):
        return inner
    is_variadic = function.__code__.co_flags & (inspect.CO_VARARGS | inspect.CO_VARKEYWORDS)
    return _called_by(function) if is_variadic else None


def _called_by(function: Function) -> Function | None:
    """Like `_wrapped_by`, but also for an object, or a closure with fixed parameters, that passes
    its arguments to a function it holds. Such a one keeps its own name."""
    inner: Function | None = getattr(function, "__wrapped__", None)
    if inner is not None or (inspect.isfunction(function) and not function.__closure__):
        return inner
    if _is_async_to_sync(function):
        return getattr(function, "awaitable", None)
    wrapper = _Wrapper(function)
    called: list[Function] = [
        one
        for one in wrapper.known.values()
        if one is not function and callable(one)
        if inspect.isfunction(one) or inspect.getattr_static(one, "__wrapped__", None) is not None
        if any(wrapper.forwards(call) for call in wrapper.calls_of(one))
    ]
    if len(called) > 1:
        called = [one for one in called if wrapper.returns_result_of(one)]
    return called[0] if len(called) == 1 else None


def _is_async_to_sync(function: Function) -> bool:
    """asgiref's adapter passes everything on, though its source does not show that."""
    return (type(function).__module__, type(function).__name__) == ("asgiref.sync", "AsyncToSync")


def _tells(annotation: Any) -> bool:
    """Whether a wrapper's annotation names a type. Most are written to fit any function."""
    return not (
        any(annotation is vague for vague in (Parameter.empty, Any, object))
        or isinstance(annotation, TypeVar | Shape)
        or bool(getattr(annotation, "__parameters__", None))
        or get_origin(annotation) in (Awaitable, Coroutine)
    )


class _Wrapper:
    """A function or a callable object that a decorator has returned."""

    def __init__(self, function: Any) -> None:
        self._function = function
        body = function if type(function) is FunctionType else type(function).__call__
        code = getattr(body, "__code__", None)
        self._tree = _tree_of(code, code.co_filename) if code else None
        self._names = getattr(body, "__globals__", {})
        self._has_wraps = hasattr(function, "__wrapped__")
        # What the expressions in its source stand for.
        self.known: dict[str, Any] = {}
        if body is function:
            self.title = function.__code__.co_qualname.partition(".<locals>")[0]
            cells = zip(function.__code__.co_freevars, function.__closure__ or (), strict=True)
            for name, cell in cells:
                with contextlib.suppress(ValueError):  # not assigned yet
                    self.known[name] = cell.cell_contents
        else:
            self.title = type(function).__name__
            self.known = {
                f"self.{key}": one for key, one in getattr(function, "__dict__", {}).items()
            }
        arguments = self._tree.args if self._tree else None
        self._args = arguments.vararg.arg if arguments and arguments.vararg else None
        self._kwargs = arguments.kwarg.arg if arguments and arguments.kwarg else None

    def _nodes(self) -> Iterator[ast.AST]:
        for statement in self._tree.body if self._tree else ():
            yield from ast.walk(statement)

    def calls_of(self, inner: Function) -> list[ast.Call]:
        """The calls of `inner` in its source."""
        calls = (self._as_call_of(inner, node) for node in self._nodes())
        return [call for call in calls if call is not None]

    def _as_call_of(self, inner: Function, node: ast.AST) -> ast.Call | None:
        call = _as_direct_call(node) if isinstance(node, ast.Call) else None
        return call if call and self.known.get(ast.unparse(call.func)) is inner else None

    def returns_result_of(self, inner: Function) -> bool:
        """Whether it returns what `inner` has returned, as it is."""
        return self._tree is not None and _returns_only(
            self._tree, lambda node: self._as_call_of(inner, node) is not None
        )

    def forwards(self, call: ast.Call) -> bool:
        """Whether a call passes on the wrapper's `*args` or `**kwargs`, or, if it has neither, one
        of its parameters."""
        if self._tree is None or self._args or self._kwargs:
            passed = {ast.unparse(one) for one in (*call.args, *call.keywords)}
            return bool(passed & {f"*{self._args}", f"**{self._kwargs}"})
        passed = {ast.unparse(one) for one in (*call.args, *(one.value for one in call.keywords))}
        return bool(passed & self._written().keys())

    def _written(self) -> dict[str, ast.expr | None]:
        """The annotations in its source, by parameter and for "return"."""
        if self._tree is None:
            return {}
        named = (node for node in ast.walk(self._tree.args) if isinstance(node, ast.arg))
        return {one.arg: one.annotation for one in named} | {"return": self._tree.returns}

    def own_signature(self) -> Signature:
        """Its signature as it is written, with evaluated annotations."""
        signature, written = declared_signature(self._function, follow=False), self._written()

        def own(name: str, annotation: Any) -> Any:
            if self._has_wraps:  # that has overwritten them
                source = written.get(name)
                annotation = Parameter.empty if source is None else ast.unparse(source)
            if annotation is Parameter.empty:
                return annotation
            return evaluate(annotation, self._names)

        return signature.replace(
            parameters=[
                one.replace(annotation=own(name, one.annotation))
                for name, one in signature.parameters.items()
            ],
            return_annotation=own("return", signature.return_annotation),
        )

    def claimed(self, inner: Function, below: Signature) -> Signature:
        """`below`, with the result that the wrapper returns."""
        try:
            own = self.own_signature().return_annotation
        except ValueError:
            return below
        is_same = self.returns_result_of(inner)
        return below.replace(return_annotation=self._choose(own, below.return_annotation, is_same))

    def _choose(self, own: Any, below: Any, is_same: bool) -> Any:
        """The annotation of a value. `is_same`: the wrapper passes it on as it is. If it does not,
        `functools.wraps` still claims the annotation below."""
        if below is Parameter.empty:
            return own if _tells(own) or not self._has_wraps else below
        if self._has_wraps:
            return own if _tells(own) and not is_same else below
        return below if is_same and not _tells(own) else own

    def signature(self, inner: Function, below: Signature) -> Signature:
        """What the wrapper takes. Raises ValueError if its source does not tell."""
        calls = self.calls_of(inner)
        written = self.own_signature().parameters
        own = {name: one for name, one in written.items() if one.kind not in _VARIABLE}
        # For each of these: the parameter below that stands for it, and whether it gets its value.
        targets = {name: (below.parameters.get(name), False) for name in own}
        left = dict(below.parameters)
        for name, value in self._given(calls, below).items():
            filled = left.pop(name, None)
            if filled and isinstance(value, ast.Name) and value.id in own:
                targets[value.id] = filled, not _is_assigned(value.id, self._nodes())
        for name, (target, is_same) in targets.items():
            other = target.annotation if target else Parameter.empty
            annotation = self._choose(own[name].annotation, other, is_same)
            own[name] = own[name].replace(annotation=annotation)
        for name in self._keys("pop") - left.keys() - own.keys():
            own[name] = Parameter(name, Parameter.KEYWORD_ONLY, default=_Supplied())
        optional = self._keys("setdefault", "update") | {
            keyword.arg for call in calls for keyword in call.keywords if keyword.arg
        }
        reachable = self._reachable(calls[0], below, left, optional)
        parameters = [*own.values(), *(one for one in reachable if one.name not in own)]
        parameters.sort(key=lambda one: one.kind)
        return self.claimed(inner, below).replace(parameters=parameters)

    def _given(self, calls: list[ast.Call], below: Signature) -> dict[str, ast.expr]:
        """The parameters that each of the calls fills in, with their expressions."""
        places = [name for name, one in below.parameters.items() if one.kind in _POSITIONAL]
        forms = {tuple(isinstance(one, ast.Starred) for one in call.args) for call in calls}
        if len(forms) != 1 or _is_assigned(self._args, self._nodes()):
            raise ValueError("no call, or calls that differ")
        call = calls[0]
        spread = [ast.unparse(one) for one in call.args if isinstance(one, ast.Starred)]
        spread += [ast.unparse(one) for one in call.keywords if one.arg is None]
        if not set(spread) <= {f"*{self._args}", f"**{self._kwargs}"}:
            raise ValueError("it passes a list or a dict of its own")
        (form,) = forms
        star = form.index(True) if True in form else len(form)
        given = dict(zip(places, call.args[:star], strict=False))
        given |= zip(reversed(places), reversed(call.args[star + 1 :]), strict=False)
        always = set.intersection(*({one.arg for one in each.keywords} for each in calls))
        return given | {
            one.arg: one.value for one in call.keywords if one.arg and one.arg in always
        }

    def _keys(self, *methods: str) -> set[str]:
        """The keys for which the wrapper calls these methods of `kwargs`. An assignment to a key
        counts as `update`."""
        found: list[Any] = []
        for node in self._nodes():
            if isinstance(node, ast.Call):
                if ast.unparse(node.func) in [f"{self._kwargs}.{name}" for name in methods]:
                    found += [getattr(one, "value", None) for one in node.args[:1]]
                    found += [one.arg for one in node.keywords]
            elif "update" in methods and isinstance(node, ast.Subscript):
                is_stored = isinstance(node.ctx, ast.Store)
                if is_stored and ast.unparse(node.value) == self._kwargs:
                    found.append(getattr(node.slice, "value", None))
        return {one for one in found if isinstance(one, str)}

    def _reachable(
        self, call: ast.Call, below: Signature, left: dict[str, Parameter], optional: set[str]
    ) -> Iterator[Parameter]:
        """The parameters in `left`, as a caller reaches them through `*args` and `**kwargs`."""
        by_place = any(isinstance(one, ast.Starred) for one in call.args)
        by_name = any(one.arg is None for one in call.keywords)
        has_default = False
        for name, one in below.parameters.items():
            if name not in left:
                by_place = by_place and not (name in optional and one.kind in _POSITIONAL)
                continue
            if name in optional and one.default is one.empty and one.kind not in _VARIABLE:
                one = one.replace(default=_Supplied())
            if one.kind in _POSITIONAL:
                by_place = by_place and not (has_default and one.default is one.empty)
                has_default = one.default is not one.empty
            if by_place and one.kind in (*_POSITIONAL, Parameter.VAR_POSITIONAL):
                yield one
            elif by_name and one.kind not in (one.POSITIONAL_ONLY, one.VAR_POSITIONAL):
                yield one.replace(kind=max(one.kind, one.KEYWORD_ONLY))


# --- questions about a syntax tree ----------------------------------------------------------------


@functools.lru_cache(maxsize=256)
def _tree_of(code: CodeType, file: str) -> _FunctionNode | None:
    """`file` is part of the key: equal code objects may come from different files."""
    try:
        source = inspect.getsource(code)
        # Not dedented: a string in it may have lines that begin at the margin.
        tree = ast.parse(f"if 1:\n{source}" if source[0].isspace() else source, file)
    except (OSError, SyntaxError):
        return None
    if code.co_name == "<lambda>":
        return _only_lambda(tree)
    found = next((node for node in ast.walk(tree) if isinstance(node, _FunctionNode)), None)
    return found if found is not None and found.name == code.co_name else None


def _only_lambda(tree: ast.AST) -> _FunctionNode | None:
    """The lambda in these lines as a definition; None if there are several."""
    found = [node for node in ast.walk(tree) if isinstance(node, ast.Lambda)]
    if len(found) != 1:
        return None
    made = ast.parse("def wrapper(): pass").body[0]
    assert isinstance(made, ast.FunctionDef)
    made.args, made.body = found[0].args, [ast.Return(found[0].body)]
    return made


def _as_direct_call(call: ast.Call) -> ast.Call:
    """`function(x)` for `asyncio.to_thread(function, x)` and the like."""
    if call.args and _last_name(call.func) in _RUNNERS:
        return ast.Call(call.args[0], call.args[1:], call.keywords)
    made = call.func
    if isinstance(made, ast.Call) and made.args and _last_name(made.func) in _ADAPTERS:
        return ast.Call(made.args[0], call.args, call.keywords)
    return call


def _last_name(node: ast.expr) -> str:
    return ast.unparse(node).rpartition(".")[2]


def _is_assigned(name: str | None, nodes: Iterable[ast.AST]) -> bool:
    """Whether one of the nodes gives this variable a value."""
    names = (node for node in nodes if isinstance(node, ast.Name))
    return any(node.id == name and isinstance(node.ctx, ast.Store) for node in names)


def _returns_only(function: _FunctionNode, is_call: Callable[[ast.AST], bool]) -> bool:
    """Whether a function returns the result of such a call, and besides that only None."""
    nodes = list(_scope(function))

    def is_result(value: ast.expr) -> bool:
        if isinstance(value, ast.Await):
            return is_result(value.value)
        if isinstance(value, ast.Name):
            assigned = [
                node.value
                for node in nodes
                if isinstance(node, ast.Assign | ast.AnnAssign | ast.AugAssign)
                if _is_assigned(value.id, ast.walk(node))
            ]
            return _all_results(assigned, lambda one: not _is_name(one) and is_result(one))
        if not isinstance(value, ast.Call) or is_call(value):
            return is_call(value)
        if value.args and ast.unparse(value.func) in _WAITERS:
            return not _is_name(value.args[0]) and is_result(value.args[0])
        inner = (node for node in nodes if isinstance(node, _FunctionNode))
        called = ast.unparse(value.func)
        return any(one.name == called and _returns_only(one, is_call) for one in inner)

    return _all_results([node.value for node in nodes if isinstance(node, ast.Return)], is_result)


def uses_value_of_yield(function: object) -> bool:
    """Whether a generator function has a statement such as `result = yield`."""
    code = getattr(function, "__code__", None)
    tree = _tree_of(code, code.co_filename) if isinstance(code, CodeType) else None
    assignments = ast.Assign | ast.AnnAssign | ast.NamedExpr
    return tree is not None and any(
        isinstance(node, assignments) and isinstance(node.value, ast.Yield) for node in _scope(tree)
    )


def _is_name(value: ast.expr) -> bool:
    return isinstance(value.value if isinstance(value, ast.Await) else value, ast.Name)


def _all_results(values: list[ast.expr | None], is_result: Callable[[ast.expr], bool]) -> bool:
    given = [one for one in values if one is not None and ast.unparse(one) != "None"]
    return bool(given) and all(map(is_result, given))


def _scope(parent: ast.AST) -> Iterator[ast.AST]:
    """The nodes of a function, without the bodies of the functions in it."""
    for node in ast.iter_child_nodes(parent):
        yield node
        if not isinstance(node, _FunctionNode | ast.Lambda):
            yield from _scope(node)
