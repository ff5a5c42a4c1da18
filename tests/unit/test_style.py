"""How we write, where a machine can tell. Each rule is also shown to catch a bad snippet."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]

FUNCTION_LINES_MAX = 70  # without the docstring
# Names under which anything can be put.
VAGUE = {"util", "utils", "helper", "helpers", "common", "base", "manager", "managers", "misc"}
# They run code, or crash, when fed with bytes from outside.
UNSAFE = {"pickle", "cPickle", "_pickle", "dill", "cloudpickle", "marshal", "shelve"}
BROAD = {"Exception", "BaseException", ""}


def violations(path: str, source: str) -> list[str]:
    """Every broken rule of a source file at `path`, one sentence each."""
    nodes = list(ast.walk(ast.parse(source)))
    checks = (_sizes(nodes), _names(path), _swallowing(nodes), _unpickling(nodes))
    return [f"{path}:{sentence}" for check in checks for sentence in check]


def _sizes(nodes: list[ast.AST]) -> Iterator[str]:
    for node in nodes:
        if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
            length = (node.end_lineno or node.lineno) - node.lineno + 1
            if ast.get_docstring(node) is not None:
                docstring = node.body[0]
                length -= docstring.end_lineno - docstring.lineno + 1
            if length > FUNCTION_LINES_MAX:
                yield (
                    f"{node.lineno}: {node.name} has {length} lines; at most {FUNCTION_LINES_MAX}"
                )


def _names(path: str) -> Iterator[str]:
    for part in Path(path).with_suffix("").parts:
        vague = VAGUE & set(re.split(r"_+", part.lower()))
        if vague:
            yield f" {part}: name a file by the one thing that it holds, not {vague.pop()}"


def _swallowing(nodes: list[ast.AST]) -> Iterator[str]:
    for node in nodes:
        if isinstance(node, ast.ExceptHandler) and _is_broad(node.type) and _does_nothing(node):
            yield f"{node.lineno}: swallows every error"
        suppresses = isinstance(node, ast.Call) and _called(node).endswith("suppress")
        if suppresses and any(_is_broad(argument) for argument in node.args):
            yield f"{node.lineno}: suppresses every error"


def _is_broad(kind: ast.expr | None) -> bool:
    if isinstance(kind, ast.Tuple):
        return any(_is_broad(member) for member in kind.elts)
    return ("" if kind is None else ast.unparse(kind).rpartition(".")[2]) in BROAD


def _does_nothing(handler: ast.ExceptHandler) -> bool:
    return all(
        isinstance(statement, (ast.Pass, ast.Continue))
        or (isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant))
        for statement in handler.body
    )


def _unpickling(nodes: list[ast.AST]) -> Iterator[str]:
    for node in nodes:
        names: list[str] = []
        if isinstance(node, ast.Import):
            names = [name.name for name in node.names]
        elif isinstance(node, ast.ImportFrom):
            names = [node.module or "", *(name.name for name in node.names)]
        elif isinstance(node, ast.Call) and node.args and _imports_by_name(node):
            names = [ast.unparse(node.args[0]).strip("'")]
        for name in names:
            if name.partition(".")[0] in UNSAFE:
                yield f"{node.lineno}: nothing unpickles ({name})"


def _imports_by_name(node: ast.Call) -> bool:
    return _called(node).endswith(("__import__", "import_module"))


def _called(node: ast.Call) -> str:
    return getattr(node.func, "attr", "") or getattr(node.func, "id", "")


def sources() -> list[Path]:
    found = [path for top in ("taskq", "cluster") for path in sorted((ROOT / top).rglob("*.py"))]
    assert len(found) > 20, "the sources were not found"
    return found


@pytest.mark.lengthy
def test_style() -> None:
    found = (
        violations(path.relative_to(ROOT).as_posix(), path.read_text("utf-8")) for path in sources()
    )
    assert [sentence for sentences in found for sentence in sentences] == []


LONG = "def f():\n" + "    x = 1\n" * FUNCTION_LINES_MAX
BAD = [
    ("taskq/a.py", LONG),
    ("taskq/a.py", "class A:\n    async " + LONG.replace("\n", "\n    ")),
    ("taskq/utils.py", ""),
    ("cluster/helpers/lease.py", ""),
    ("cluster/lease_manager.py", ""),
    ("taskq/a.py", "try:\n    f()\nexcept Exception:\n    pass"),
    ("taskq/a.py", "try:\n    f()\nexcept:\n    'why'\n    ..."),
    ("taskq/a.py", "try:\n    f()\nexcept (ValueError, builtins.BaseException) as e:\n    pass"),
    ("taskq/a.py", "while 1:\n    try:\n        f()\n    except Exception:\n        continue"),
    ("taskq/a.py", "with contextlib.suppress(Exception):\n    f()"),
    ("taskq/a.py", "import pickle"),
    ("taskq/a.py", "def f():\n    from pickle import loads"),
    ("taskq/a.py", "from pysyncobj import pickle"),
    ("taskq/a.py", "importlib.import_module('pickle')"),
]


def test_bad_snippets_are_caught() -> None:
    assert [snippet for snippet in BAD if not violations(*snippet)] == []


def test_good_snippets_pass() -> None:
    source = "try:\n    f()\nexcept Exception:\n    log.exception('f')\n    raise SystemExit(1)\n"
    assert violations("taskq/database.py", source) == []
    assert violations("taskq/a.py", "try:\n    f()\nexcept OSError:\n    pass\n") == []
    assert violations("taskq/a.py", LONG.removesuffix("    x = 1\n")) == []


def test_a_class_name_has_one_meaning_in_a_package() -> None:
    places: dict[tuple[str, ...], list[str]] = {}
    for path in (path for top in ("taskq", "cluster") for path in (ROOT / top).rglob("*.py")):
        parts = path.relative_to(ROOT).parts
        if "management" in parts:  # Django looks for a class `Command`
            continue
        package = parts[: 3 if parts[1] == "contrib" else 2]
        for name in re.findall(r"^class ([A-Z]\w*)", path.read_text("utf-8"), re.MULTILINE):
            places.setdefault((*package, name), []).append(path.name)
    assert {key: files for key, files in places.items() if len(files) > 1} == {}
