"""Finds out which arguments a decorated function really accepts.

`inspect.signature` is unreliable here. With `functools.wraps`, it reports the signature of the
inner (wrapped) function, even if the wrapper supplies one of the arguments itself. Without `wraps`,
it usually reports `(*args, **kwargs)`. This module therefore parses the wrapper's source, without
running it, and looks at how the wrapper calls the inner function:

    function(*args, **kwargs)                callers pass all parameters
    function(session, *args, **kwargs)       callers pass all but the first parameter
    function(*args, session=..., **kwargs)   callers pass all but `session`

If the wrapper forwards an argument or the result unchanged, the inner function's annotation applies
to that value. Otherwise, the wrapper's own annotation applies.

If the source is inconclusive, the inner signature is used, and `Callee.doubt` names the decorator.
A wrapper that has neither source nor `functools.wraps` may not hide annotations that matter.
"""

import ast
import contextlib
import functools
import inspect
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator
from inspect import Parameter, Signature
from types import CodeType, FunctionType
from typing import Any, NamedTuple, TypeVar, get_origin

from taskq.typed.annotations import Shapes, evaluate
from taskq.typed.declarations import declared_signature
from taskq.typed.shape import Shape

Function = Callable[..., Any]

_POSITIONAL = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
_VARIADIC = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)

_FunctionNode = ast.FunctionDef | ast.AsyncFunctionDef

# For these functions, `runner(function, ...)` is equivalent to `function(...)`.
_RUNNERS = {"to_thread", "run_in_threadpool"}
# For these functions, `adapter(function)(...)` is equivalent to `function(...)`.
_ADAPTERS = {"sync_to_async", "async_to_sync"}
# For these functions, `waiter(coroutine, ...)` produces the result of the coroutine.
_WAITERS = {"asyncio.run", "asyncio.wait_for", "asyncio.shield"}


class _Supplied:
    """A stand-in default for a parameter that the decorator supplies if the caller omits it."""

    def __repr__(self) -> str:
        return "<from its decorator>"


class Callee(NamedTuple):
    """The signature that the callers of a function must follow."""

    signature: Signature
    # The name of a decorator that could not be analyzed. If it is set, the signature may be wrong.
    doubt: str = ""


def callee_of(function: Function, outer_ids: tuple[int, ...] = ()) -> Callee:
    """Returns the effective signature of a function, taking its decorators into account.

    `outer_ids` are the ids of the wrappers visited so far, which prevent endless recursion. Raises
    ValueError if the function has no signature, as is the case for some built-in functions.
    """
    inner = None if id(function) in outer_ids else _called_by(function)
    if inner is None or getattr(function, "__signature__", None) or inspect.ismethod(function):
        return Callee(declared_signature(function))
    inner_callee = callee_of(inner, (*outer_ids, id(function)))
    wrapper = _Wrapper(function)
    if _is_async_to_sync(function):
        return inner_callee
    try:
        return inner_callee._replace(signature=wrapper.signature(inner, inner_callee.signature))
    except ValueError:
        # The source is inconclusive. Use the inner signature only if this is clearly a decorator.
        if _wrapped_by(function) is None:
            return Callee(wrapper.own_signature())
        signature = wrapper.with_return_annotation(inner, inner_callee.signature)
        return Callee(signature, doubt=inner_callee.doubt or wrapper.title)


def check_wrappers(function: Function) -> None:
    """Raises TypeError if only a wrapper's missing source could tell which annotations apply."""
    last = innermost(function)
    wrapper = _Wrapper(last)
    if wrapper.has_source or not wrapper.known:
        return
    kinds = {parameter.kind for parameter in declared_signature(last).parameters.values()}
    if not kinds.issuperset(_VARIADIC):
        return
    for hidden in filter(inspect.isfunction, wrapper.known.values()):
        shapes = Shapes(key_types=(str,))
        signature = declared_signature(hidden)
        annotations = [parameter.annotation for parameter in signature.parameters.values()]
        annotations.append(signature.return_annotation)
        if any(shapes.of(evaluate(each, hidden.__globals__)).converts for each in annotations):
            raise TypeError(
                f"the decorator {wrapper.title} hides the annotations of {hidden.__qualname__}, "
                "and its source is not available; use functools.wraps in that decorator"
            )


def layers(
    function: Function, unwrap: Callable[[Function], Function | None] | None = None
) -> Iterator[Function]:
    """Yields a function and then each function that it wraps, from the outside in.

    `unwrap` returns the next inner function. It defaults to `_wrapped_by`.
    """
    unwrap = unwrap or _wrapped_by
    layer: Function | None = function
    seen = set()
    while layer is not None and id(layer) not in seen:
        seen.add(id(layer))
        yield layer
        layer = unwrap(layer)


def innermost(function: Function) -> Function:
    """Returns the original function inside all decorators."""
    return list(layers(function, _called_by))[-1]


def _wrapped_by(function: Function) -> Function | None:
    """Returns the function that `function` directly wraps, or None if it is not a wrapper."""
    inner: Function | None = getattr(function, "__wrapped__", None)
    if inner is not None or not inspect.isfunction(function):
        return inner
    # Without `functools.wraps`, only a function with `*args` or `**kwargs` counts as a wrapper.
    is_variadic = function.__code__.co_flags & (inspect.CO_VARARGS | inspect.CO_VARKEYWORDS)
    return _called_by(function) if is_variadic else None


def _called_by(function: Function) -> Function | None:
    """Returns the function to which `function` forwards its arguments, or None.

    This recognizes more wrappers than `_wrapped_by`: callable objects, and closures without `*args`
    or `**kwargs`. `_wrapped_by` must not unwrap those, because a task takes its name from them.
    """
    inner: Function | None = getattr(function, "__wrapped__", None)
    if inner is not None or (inspect.isfunction(function) and not function.__closure__):
        return inner
    if _is_async_to_sync(function):
        return getattr(function, "awaitable", None)
    wrapper = _Wrapper(function)
    called: list[Function] = []
    for candidate in wrapper.known.values():
        if candidate is function or not callable(candidate):
            continue
        is_function = (
            inspect.isfunction(candidate)
            or inspect.getattr_static(candidate, "__wrapped__", None) is not None
        )
        if is_function and any(wrapper.forwards(call) for call in wrapper.calls_of(candidate)):
            called.append(candidate)
    if len(called) > 1:
        called = [candidate for candidate in called if wrapper.returns_result_of(candidate)]
    return called[0] if len(called) == 1 else None


def _is_async_to_sync(function: Function) -> bool:
    """Returns whether `function` is asgiref's `AsyncToSync` adapter.

    That adapter forwards all arguments, but too indirectly for the source analysis to detect.
    """
    return (type(function).__module__, type(function).__name__) == ("asgiref.sync", "AsyncToSync")


def _is_specific(annotation: object) -> bool:
    """Returns whether an annotation is a concrete type, unlike `Any`, `T` or `Awaitable[T]`."""
    return not (
        any(annotation is vague for vague in (Parameter.empty, Any, object))
        or isinstance(annotation, TypeVar | Shape)  # A `Shape` means that the evaluation failed.
        or bool(getattr(annotation, "__parameters__", None))
        or get_origin(annotation) in (Awaitable, Coroutine)
    )


class _Wrapper:
    """Analyzes the source of a function or callable object that a decorator has returned."""

    def __init__(self, function: Any) -> None:
        self._function = function
        body = function if type(function) is FunctionType else type(function).__call__
        code = getattr(body, "__code__", None)
        # The syntax tree of the wrapper, or None if its source is unavailable.
        self._tree = _tree_of(code, code.co_filename) if code else None
        self.has_source = self._tree is not None
        self._globals = getattr(body, "__globals__", {})
        # Whether `functools.wraps` was applied.
        self._has_wraps = hasattr(function, "__wrapped__")
        # The values of closure variables or instance attributes, by their spelling in the source.
        self.known: dict[str, Any] = {}
        if body is function:
            self.title = function.__code__.co_qualname.partition(".<locals>")[0]
            cells = zip(function.__code__.co_freevars, function.__closure__ or (), strict=True)
            for name, cell in cells:
                with contextlib.suppress(ValueError):  # The variable may not be assigned yet.
                    self.known[name] = cell.cell_contents
        else:
            self.title = type(function).__name__
            self.known = {
                f"self.{key}": value for key, value in getattr(function, "__dict__", {}).items()
            }
        arguments = self._tree.args if self._tree else None
        # The names of the wrapper's `*args` and `**kwargs` parameters, if it has them.
        self._args = arguments.vararg.arg if arguments and arguments.vararg else None
        self._kwargs = arguments.kwarg.arg if arguments and arguments.kwarg else None

    def _nodes(self) -> Iterator[ast.AST]:
        """Yields all syntax nodes in the wrapper's body."""
        if self._tree:
            for statement in self._tree.body:
                yield from ast.walk(statement)

    def calls_of(self, inner: Function) -> list[ast.Call]:
        """Returns the calls of `inner` in the wrapper's source."""
        calls = (self._as_call_of(inner, node) for node in self._nodes())
        return [call for call in calls if call is not None]

    def _as_call_of(self, inner: Function, node: ast.AST) -> ast.Call | None:
        """Returns `node` as a direct call if it calls `inner`, or else None."""
        if not isinstance(node, ast.Call):
            return None
        call = _as_direct_call(node)
        target = self.known.get(ast.unparse(call.func))
        return call if target is inner else None

    def returns_result_of(self, inner: Function) -> bool:
        """Returns whether the wrapper returns the result of `inner` unchanged."""
        return self._tree is not None and _returns_only(
            self._tree, lambda node: self._as_call_of(inner, node) is not None
        )

    def forwards(self, call: ast.Call) -> bool:
        """Returns whether a call passes on the wrapper's arguments.

        If the wrapper has `*args` or `**kwargs`, the call must pass one of those. Otherwise, the
        call must pass at least one of the wrapper's named parameters.
        """
        if self._tree is None or self._args or self._kwargs:
            passed = {ast.unparse(argument) for argument in (*call.args, *call.keywords)}
            return bool(passed & {f"*{self._args}", f"**{self._kwargs}"})
        keyword_values = [keyword.value for keyword in call.keywords]
        passed = {ast.unparse(argument) for argument in (*call.args, *keyword_values)}
        parameter_names = self._source_annotations().keys()
        return bool(passed & parameter_names)

    def _source_annotations(self) -> dict[str, ast.expr | None]:
        """Returns the annotations in the wrapper's source, keyed by parameter name or "return"."""
        if self._tree is None:
            return {}
        named = (node for node in ast.walk(self._tree.args) if isinstance(node, ast.arg))
        return {node.arg: node.annotation for node in named} | {"return": self._tree.returns}

    def own_signature(self) -> Signature:
        """Returns the signature in the wrapper's own definition, with evaluated annotations."""
        signature = declared_signature(self._function, follow=False)
        source_annotations = self._source_annotations()

        def own_annotation(name: str, annotation: object) -> Any:
            if self._has_wraps:
                # `functools.wraps` has overwritten the annotations, so take them from the source.
                source = source_annotations.get(name)
                annotation = Parameter.empty if source is None else ast.unparse(source)
            if annotation is Parameter.empty:
                return annotation
            return evaluate(annotation, self._globals)

        return signature.replace(
            parameters=[
                parameter.replace(annotation=own_annotation(name, parameter.annotation))
                for name, parameter in signature.parameters.items()
            ],
            return_annotation=own_annotation("return", signature.return_annotation),
        )

    def with_return_annotation(self, inner: Function, inner_signature: Signature) -> Signature:
        """Returns `inner_signature` with the return annotation that applies to the wrapper."""
        try:
            own = self.own_signature().return_annotation
        except ValueError:
            return inner_signature
        is_forwarded = self.returns_result_of(inner)
        annotation = self._choose_annotation(own, inner_signature.return_annotation, is_forwarded)
        return inner_signature.replace(return_annotation=annotation)

    def _choose_annotation(self, own: object, inner: object, is_forwarded: bool) -> Any:
        """Chooses between the wrapper's and the inner function's annotation for a value.

        `is_forwarded` is true if the wrapper passes the value on unchanged.
        """
        is_specific = _is_specific(own)
        if self._has_wraps:
            # `functools.wraps` declares that the inner annotations apply, so they are the default.
            if is_specific and (inner is Parameter.empty or not is_forwarded):
                return own
            return inner
        if inner is not Parameter.empty and is_forwarded and not is_specific:
            return inner
        return own

    def signature(self, inner: Function, inner_signature: Signature) -> Signature:
        """Returns the effective signature. Raises ValueError if the source is inconclusive."""
        calls = self.calls_of(inner)
        declared = self.own_signature().parameters
        own = {
            name: parameter
            for name, parameter in declared.items()
            if parameter.kind not in _VARIADIC
        }

        # `targets` maps each named parameter of the wrapper to `(inner parameter, is_forwarded)`.
        # The first guess is the inner parameter of the same name. The loop below replaces that
        # guess if the source shows where the wrapper passes the value.
        targets = {name: (inner_signature.parameters.get(name), False) for name in own}
        # The inner parameters for which the wrapper passes no explicit argument.
        unfilled = dict(inner_signature.parameters)
        for name, value in self._explicit_arguments(calls, inner_signature).items():
            filled = unfilled.pop(name, None)
            if filled and isinstance(value, ast.Name) and value.id in own:
                is_forwarded = not _is_assigned(value.id, self._nodes())
                targets[value.id] = (filled, is_forwarded)
        for name, (target, is_forwarded) in targets.items():
            inner_annotation = target.annotation if target else Parameter.empty
            annotation = self._choose_annotation(
                own[name].annotation, inner_annotation, is_forwarded
            )
            own[name] = own[name].replace(annotation=annotation)

        # A key that the wrapper pops from `kwargs` is an additional optional parameter.
        for name in self._kwargs_keys("pop") - unfilled.keys() - own.keys():
            own[name] = Parameter(name, Parameter.KEYWORD_ONLY, default=_Supplied())

        # Callers may omit the keywords that the wrapper supplies.
        supplied = self._kwargs_keys("setdefault", "update")
        for call in calls:
            supplied |= {keyword.arg for keyword in call.keywords if keyword.arg}
        reachable = self._reachable(calls[0], inner_signature, unfilled, supplied)
        parameters = list(own.values())
        parameters += [parameter for parameter in reachable if parameter.name not in own]
        parameters.sort(key=lambda parameter: parameter.kind)
        return self.with_return_annotation(inner, inner_signature).replace(parameters=parameters)

    def _explicit_arguments(
        self, calls: list[ast.Call], inner_signature: Signature
    ) -> dict[str, ast.expr]:
        """Returns the arguments that all the calls pass explicitly, by inner parameter name."""
        positional = [
            name
            for name, parameter in inner_signature.parameters.items()
            if parameter.kind in _POSITIONAL
        ]
        # A layout records which positional arguments of a call are starred.
        layouts = set()
        for call in calls:
            layouts.add(tuple(isinstance(argument, ast.Starred) for argument in call.args))
        if len(layouts) != 1 or _is_assigned(self._args, self._nodes()):
            raise ValueError("no call, or calls that differ")
        first_call = calls[0]
        unpacked = [ast.unparse(node) for node in first_call.args if isinstance(node, ast.Starred)]
        unpacked += [ast.unparse(keyword) for keyword in first_call.keywords if keyword.arg is None]
        if not set(unpacked) <= {f"*{self._args}", f"**{self._kwargs}"}:
            raise ValueError("it passes a list or a dict of its own")

        # Arguments before `*args` fill the first parameters. Arguments after it fill the last ones.
        (layout,) = layouts
        star_index = layout.index(True) if True in layout else len(layout)
        leading = first_call.args[:star_index]
        trailing = first_call.args[star_index + 1 :]
        arguments = dict(zip(positional, leading, strict=False))
        arguments |= zip(reversed(positional), reversed(trailing), strict=False)

        common_keywords = {keyword.arg for keyword in first_call.keywords}
        for call in calls[1:]:
            common_keywords &= {keyword.arg for keyword in call.keywords}
        for keyword in first_call.keywords:
            if keyword.arg and keyword.arg in common_keywords:
                arguments[keyword.arg] = keyword.value
        return arguments

    def _kwargs_keys(self, *methods: str) -> set[str]:
        """Returns the keys that the wrapper passes to the named methods of `kwargs`.

        An assignment such as `kwargs["key"] = ...` counts as a call of `update`.
        """
        keys: list[object] = []
        for node in self._nodes():
            if isinstance(node, ast.Call):
                if ast.unparse(node.func) in [f"{self._kwargs}.{name}" for name in methods]:
                    if node.args:
                        # A literal key is an `ast.Constant`, which has the string in `value`.
                        keys.append(getattr(node.args[0], "value", None))
                    keys += [keyword.arg for keyword in node.keywords]
            elif "update" in methods and isinstance(node, ast.Subscript):
                is_stored = isinstance(node.ctx, ast.Store)
                if is_stored and ast.unparse(node.value) == self._kwargs:
                    keys.append(getattr(node.slice, "value", None))
        return {key for key in keys if isinstance(key, str)}

    def _reachable(
        self,
        call: ast.Call,
        inner_signature: Signature,
        unfilled: dict[str, Parameter],
        supplied: set[str],
    ) -> Iterator[Parameter]:
        """Yields the `unfilled` parameters that a caller can set through `*args` or `**kwargs`.

        Parameters in `supplied` become optional. Parameters that cannot be passed by position
        become keyword-only.
        """
        # Whether the wrapper's call forwards `*args`, and whether it forwards `**kwargs`.
        by_position = any(isinstance(argument, ast.Starred) for argument in call.args)
        by_name = any(keyword.arg is None for keyword in call.keywords)
        follows_default = False
        for name, parameter in inner_signature.parameters.items():
            kind = parameter.kind
            if name not in unfilled:
                if name in supplied and kind in _POSITIONAL:
                    # Another positional argument would collide with the wrapper's keyword.
                    by_position = False
                continue
            if name in supplied and parameter.default is Parameter.empty and kind not in _VARIADIC:
                parameter = parameter.replace(default=_Supplied())
            if kind in _POSITIONAL:
                has_default = parameter.default is not Parameter.empty
                if follows_default and not has_default:
                    # A required positional parameter cannot follow an optional one.
                    by_position = False
                follows_default = has_default
            if by_position and kind in (*_POSITIONAL, Parameter.VAR_POSITIONAL):
                yield parameter
            elif by_name and kind is Parameter.POSITIONAL_OR_KEYWORD:
                yield parameter.replace(kind=Parameter.KEYWORD_ONLY)
            elif by_name and kind in (Parameter.KEYWORD_ONLY, Parameter.VAR_KEYWORD):
                yield parameter


@functools.lru_cache(maxsize=256)
def _tree_of(code: CodeType, file: str) -> _FunctionNode | None:
    """Returns the syntax tree of a function, or None if its source cannot be found.

    `file` is part of the cache key, because equal code objects may come from different files.
    """
    try:
        source = inspect.getsource(code)
        if source[0].isspace():
            # An indented definition parses only inside a block. `textwrap.dedent` would not work if
            # the function contained an unindented multi-line string.
            source = f"if 1:\n{source}"
        tree = ast.parse(source, file)
    except OSError, SyntaxError:
        return None
    if code.co_name == "<lambda>":
        return _only_lambda(tree)
    for node in ast.walk(tree):
        if isinstance(node, _FunctionNode):
            return node if node.name == code.co_name else None
    return None


def _only_lambda(tree: ast.AST) -> _FunctionNode | None:
    """Converts the only lambda in `tree` to a `def`. Returns None if there are none or several."""
    lambdas = [node for node in ast.walk(tree) if isinstance(node, ast.Lambda)]
    if len(lambdas) != 1:
        return None
    definition = ast.parse("def wrapper(): pass").body[0]
    assert isinstance(definition, ast.FunctionDef)
    definition.args = lambdas[0].args
    definition.body = [ast.Return(lambdas[0].body)]
    return definition


def _as_direct_call(call: ast.Call) -> ast.Call:
    """Rewrites an indirect call such as `asyncio.to_thread(function, x)` as `function(x)`."""
    if call.args and _last_name(call.func) in _RUNNERS:
        return ast.Call(call.args[0], call.args[1:], call.keywords)
    callee = call.func
    if isinstance(callee, ast.Call) and callee.args and _last_name(callee.func) in _ADAPTERS:
        return ast.Call(callee.args[0], call.args, call.keywords)
    return call


def _last_name(node: ast.expr) -> str:
    """Returns the last component of a dotted name."""
    return ast.unparse(node).rpartition(".")[2]


def _is_assigned(name: str | None, nodes: Iterable[ast.AST]) -> bool:
    """Returns whether any of the nodes assigns to the variable `name`."""
    names = (node for node in nodes if isinstance(node, ast.Name))
    return any(node.id == name and isinstance(node.ctx, ast.Store) for node in names)


def _returns_only(function: _FunctionNode, is_call: Callable[[ast.AST], bool]) -> bool:
    """Returns whether a function returns only the result of a call that `is_call` accepts.

    The result may be awaited, or stored in a variable first. Statements that return None are
    ignored.
    """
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
            # Do not follow one variable to another, because that could recurse forever.
            return _all_results(assigned, lambda node: not _is_name(node) and is_result(node))
        if not isinstance(value, ast.Call) or is_call(value):
            return is_call(value)
        # Some other function is called. A waiter such as `asyncio.run` passes the result on.
        if value.args and ast.unparse(value.func) in _WAITERS:
            return not _is_name(value.args[0]) and is_result(value.args[0])
        # The result may also come from a nested function.
        nested = (node for node in nodes if isinstance(node, _FunctionNode))
        called = ast.unparse(value.func)
        return any(node.name == called and _returns_only(node, is_call) for node in nested)

    return _all_results([node.value for node in nodes if isinstance(node, ast.Return)], is_result)


def uses_value_of_yield(function: object) -> bool:
    """Returns whether a generator function contains a statement such as `result = yield`."""
    code = getattr(function, "__code__", None)
    tree = _tree_of(code, code.co_filename) if isinstance(code, CodeType) else None
    assignments = ast.Assign | ast.AnnAssign | ast.NamedExpr
    return tree is not None and any(
        isinstance(node, assignments) and isinstance(node.value, ast.Yield) for node in _scope(tree)
    )


def _is_name(value: ast.expr) -> bool:
    """Returns whether an expression is just a variable, with or without `await`."""
    if isinstance(value, ast.Await):
        value = value.value
    return isinstance(value, ast.Name)


def _all_results(values: list[ast.expr | None], is_result: Callable[[ast.expr], bool]) -> bool:
    """Returns whether `is_result` accepts all the values.

    Missing values and the literal `None` are skipped. If no value remains, this returns False.
    """
    candidates = [value for value in values if value is not None and ast.unparse(value) != "None"]
    return bool(candidates) and all(map(is_result, candidates))


def _scope(parent: ast.AST) -> Iterator[ast.AST]:
    """Yields the nodes of a function, except those inside its nested functions."""
    for node in ast.iter_child_nodes(parent):
        yield node
        if not isinstance(node, _FunctionNode | ast.Lambda):
            yield from _scope(node)
