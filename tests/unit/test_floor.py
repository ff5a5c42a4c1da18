"""Only the state machine knows the feature levels below the floor, which it needs for old logs."""

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

from taskq import levels

ROOT = Path(__file__).parents[2]
# Some modules of `taskq/messages/` define switches under these names.
SWITCHES_OF_MESSAGES = {"LEVEL", "RESTART_LEVEL"}
OLD_SWITCHES = SWITCHES_OF_MESSAGES | {
    name
    for name, value in vars(levels).items()
    if type(value) is int and value <= levels.LEVEL_FLOOR and not name.startswith("LEVEL_")
}
# The entry that raises a cluster from level 1 is stamped under that level's rule for wall time.
ALLOWED = {("cluster/replication/driver.py", "WALL_GOES_BACK")}


def name_of(node: ast.AST) -> str:
    """Returns the name that a node reads, or "" if it reads none."""
    match node:
        case ast.Name(id=name, ctx=ast.Load()) | ast.Attribute(attr=name, ctx=ast.Load()):
            return name
    return ""


def is_old_level(node: ast.AST) -> bool:
    match node:
        case ast.Constant(value=int(number)):
            return 1 < number <= levels.LEVEL_FLOOR
    return False


def old_level_checks(node: ast.AST) -> Iterator[str]:
    """Yields each use of an old switch or level, except in a declaration's `since`."""
    match node:
        case ast.keyword(arg="since"):
            return
        case ast.Attribute(value=ast.Name(id="keys")):  # `keys.LEVEL` is the key of a record.
            return
        case ast.Compare(left=left, comparators=[right]) if name_of(left) in ("level", "level_max"):
            if is_old_level(right):
                yield ast.unparse(node)
        case ast.Call(func=function, args=[level]) if name_of(function) in ("runs", "lacks"):
            if is_old_level(level):
                yield ast.unparse(node)
    if name_of(node) in OLD_SWITCHES:
        yield name_of(node)
    for child in ast.iter_child_nodes(node):
        yield from old_level_checks(child)


@pytest.mark.lengthy
def test_no_code_outside_the_state_machine_checks_an_old_level():
    sources = [*ROOT.glob("taskq/**/*.py"), *ROOT.glob("cluster/**/*.py")]
    found = {
        (source.relative_to(ROOT).as_posix(), check)
        for source in sources
        if not source.is_relative_to(ROOT / "taskq/machine")
        for check in old_level_checks(ast.parse(source.read_bytes()))
    }
    assert found == ALLOWED


@pytest.mark.parametrize(
    "code",
    [
        "run.lacks(levels.MAILBOX)",
        "status.level >= LEVEL",
        "status.level < 5",
        "machine.runs(2)",
    ],
)
def test_a_check_of_an_old_level_is_noticed(code):
    assert list(old_level_checks(ast.parse(code)))


@pytest.mark.parametrize("code", ["message(1, since=MAILBOX)", "status.level < LEVEL_FLOOR"])
def test_a_declaration_and_a_check_of_the_floor_are_allowed(code):
    assert not list(old_level_checks(ast.parse(code)))
