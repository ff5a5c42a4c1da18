"""The signature with which a decorated function is really called.

`functools.wraps` makes a wrapper claim the signature of the function below it, even if it passes
that function an argument of its own. A wrapper without it claims `(*args, **kwargs)`. So the
wrapper's source is read, never run, for its calls of the function:

    function(*args, **kwargs)                the signature of the function
    function(session, *args, **kwargs)       without the first parameter
    function(*args, session=..., **kwargs)   without `session`

If that tells nothing, the claimed signature counts, and `Callee.doubt` names the decorator.
"""

from __future__ import annotations

import ast
import contextlib
import functools
import inspect
from collections.abc import Callable, Iterator
from inspect import Parameter, Signature
from types import CodeType, FunctionType
from typing import Any, NamedTuple

from taskq.typed.declarations import declared_signature

Function = Callable[..., Any]

_POSITIONAL = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
_VARIABLE = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)


class _Supplied:
    """The default of a parameter that a decorator fills in if the caller does not."""

    def __repr__(self) -> str:
        return "<from its decorator>"


class Callee(NamedTuple):
    """How a function is called. `doubt`: a decorator of which it is not known what it passes."""

    signature: Signature
    doubt: str = ""


def callee_of(function: Function) -> Callee:
    """Raises ValueError for a function that does not tell its signature."""
    inner = wrapped_by(function)
    if inner is None or getattr(function, "__signature__", None) or inspect.ismethod(function):
        return Callee(declared_signature(function))
    below, wrapper = callee_of(inner), _Wrapper(function)
    try:
        return below._replace(signature=wrapper.signature(inner, below.signature))
    except ValueError:
        return Callee(below.signature, below.doubt or wrapper.title)


def layers(function: Function) -> Iterator[Function]:
    """A function, and each one below it."""
    found: Function | None = function
    seen = set()
    while found is not None and id(found) not in seen:
        seen.add(id(found))
        yield found
        found = wrapped_by(found)


def innermost(function: Function) -> Function:
    """The function below all decorators."""
    return list(layers(function))[-1]


def wrapped_by(function: Function) -> Function | None:
    """The function directly below a decorator's wrapper; None if `function` is no wrapper."""
    inner: Function | None = getattr(function, "__wrapped__", None)
    if inner is not None or not inspect.isfunction(function):
        return inner
    code = function.__code__
    if not (code.co_freevars and code.co_flags & (inspect.CO_VARARGS | inspect.CO_VARKEYWORDS)):
        return None
    wrapper = _Wrapper(function)
    called = [
        one
        for one in wrapper.known.values()
        if inspect.isfunction(one) and one is not function
        if any(wrapper.forwards(call) for call in wrapper.calls_of(one))
    ]
    return called[0] if len(called) == 1 else None


@functools.lru_cache(maxsize=256)
def _tree_of(code: CodeType, file: str) -> ast.FunctionDef | ast.AsyncFunctionDef | None:
    """`file` is part of the key: equal code objects may come from different files."""
    try:
        source = inspect.getsource(code)
        # Not dedented: a string in it may have lines that begin at the margin.
        tree = ast.parse(f"if 1:\n{source}" if source[0].isspace() else source, file)
    except (OSError, SyntaxError):
        return None
    kinds = (ast.FunctionDef, ast.AsyncFunctionDef)
    found = next((node for node in ast.walk(tree) if isinstance(node, kinds)), None)
    return found if found is not None and found.name == code.co_name else None


class _Wrapper:
    """A function or a callable object that a decorator has returned."""

    def __init__(self, function: Any) -> None:
        self._function = function
        body = function if type(function) is FunctionType else type(function).__call__
        code = getattr(body, "__code__", None)
        self._tree = code and _tree_of(code, code.co_filename)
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
        calls = (node for node in self._nodes() if isinstance(node, ast.Call))
        return [call for call in calls if self.known.get(ast.unparse(call.func)) is inner]

    def forwards(self, call: ast.Call) -> bool:
        """Whether a call passes on the wrapper's `*args` or `**kwargs`."""
        passed = {ast.unparse(one) for one in (*call.args, *call.keywords)}
        return bool(passed & {f"*{self._args}", f"**{self._kwargs}"})

    def signature(self, inner: Function, below: Signature) -> Signature:
        """What the wrapper takes. Raises ValueError if its source does not tell."""
        calls = self.calls_of(inner)
        own = {
            name: one.replace(annotation=below.parameters.get(name, one).annotation)
            for name, one in declared_signature(self._function, follow=False).parameters.items()
            if one.kind not in _VARIABLE
        }
        left = dict(below.parameters)
        for name, value in self._given(calls, below).items():
            filled = left.pop(name, None)
            if filled and isinstance(value, ast.Name) and value.id in own:
                own[value.id] = own[value.id].replace(annotation=filled.annotation)
        for name in self._keys("pop") - left.keys() - own.keys():
            own[name] = Parameter(name, Parameter.KEYWORD_ONLY, default=_Supplied())
        optional = self._keys("setdefault", "update") | {
            keyword.arg for call in calls for keyword in call.keywords if keyword.arg
        }
        reachable = self._reachable(calls[0], below, left, optional)
        parameters = [*own.values(), *(one for one in reachable if one.name not in own)]
        return below.replace(parameters=sorted(parameters, key=lambda one: one.kind))

    def _given(self, calls: list[ast.Call], below: Signature) -> dict[str, ast.expr]:
        """The parameters that each of the calls fills in, with their expressions."""
        places = [name for name, one in below.parameters.items() if one.kind in _POSITIONAL]
        forms = {tuple(isinstance(one, ast.Starred) for one in call.args) for call in calls}
        stored = (node for node in self._nodes() if isinstance(node, ast.Name))
        if len(forms) != 1 or any(
            node.id == self._args and isinstance(node.ctx, ast.Store) for node in stored
        ):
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
                is_assigned = isinstance(node.ctx, ast.Store)
                if is_assigned and ast.unparse(node.value) == self._kwargs:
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
