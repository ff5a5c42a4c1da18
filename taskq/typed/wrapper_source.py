"""Questions about the syntax tree of a decorator's wrapper."""

from __future__ import annotations

import ast
import functools
import inspect
from collections.abc import Callable, Iterable, Iterator
from types import CodeType

Definition = ast.FunctionDef | ast.AsyncFunctionDef

# `runner(function, ...)` and `adapter(function)(...)` stand for `function(...)`.
_RUNNERS = {"to_thread", "run_in_threadpool"}
_ADAPTERS = {"sync_to_async", "async_to_sync"}
# `waiter(coroutine, ...)` gives the result of the coroutine.
_WAITERS = {"asyncio.run", "asyncio.wait_for", "asyncio.shield"}


@functools.lru_cache(maxsize=256)
def tree_of(code: CodeType, file: str) -> Definition | None:
    """`file` is part of the key: equal code objects may come from different files."""
    try:
        source = inspect.getsource(code)
        # Not dedented: a string in it may have lines that begin at the margin.
        tree = ast.parse(f"if 1:\n{source}" if source[0].isspace() else source, file)
    except (OSError, SyntaxError):
        return None
    if code.co_name == "<lambda>":
        return _only_lambda(tree)
    found = next((node for node in ast.walk(tree) if isinstance(node, Definition)), None)
    return found if found is not None and found.name == code.co_name else None


def _only_lambda(tree: ast.AST) -> Definition | None:
    """The lambda in these lines as a definition; None if there are several."""
    found = [node for node in ast.walk(tree) if isinstance(node, ast.Lambda)]
    if len(found) != 1:
        return None
    made = ast.parse("def wrapper(): pass").body[0]
    assert isinstance(made, ast.FunctionDef)
    made.args, made.body = found[0].args, [ast.Return(found[0].body)]
    return made


def as_direct_call(call: ast.Call) -> ast.Call:
    """`function(x)` for `asyncio.to_thread(function, x)` and the like."""
    if call.args and _last_name(call.func) in _RUNNERS:
        return ast.Call(call.args[0], call.args[1:], call.keywords)
    made = call.func
    if isinstance(made, ast.Call) and made.args and _last_name(made.func) in _ADAPTERS:
        return ast.Call(made.args[0], call.args, call.keywords)
    return call


def _last_name(node: ast.expr) -> str:
    return ast.unparse(node).rpartition(".")[2]


def is_assigned(name: str | None, nodes: Iterable[ast.AST]) -> bool:
    """Whether one of the nodes gives this variable a value."""
    names = (node for node in nodes if isinstance(node, ast.Name))
    return any(node.id == name and isinstance(node.ctx, ast.Store) for node in names)


def returns_only(function: Definition, is_call: Callable[[ast.AST], bool]) -> bool:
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
                if is_assigned(value.id, ast.walk(node))
            ]
            return _all_results(assigned, lambda one: not _is_name(one) and is_result(one))
        if not isinstance(value, ast.Call) or is_call(value):
            return is_call(value)
        if value.args and ast.unparse(value.func) in _WAITERS:
            return not _is_name(value.args[0]) and is_result(value.args[0])
        inner = (node for node in nodes if isinstance(node, Definition))
        called = ast.unparse(value.func)
        return any(one.name == called and returns_only(one, is_call) for one in inner)

    return _all_results([node.value for node in nodes if isinstance(node, ast.Return)], is_result)


def uses_value_of_yield(function: object) -> bool:
    """Whether a generator function has a statement such as `result = yield`."""
    code = getattr(function, "__code__", None)
    tree = tree_of(code, code.co_filename) if isinstance(code, CodeType) else None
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
        if not isinstance(node, Definition | ast.Lambda):
            yield from _scope(node)
