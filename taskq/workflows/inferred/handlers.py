"""Finds the `try` and `with` statements that enclose an instruction in a workflow's code.

Python has no interface for that, so this module reads bytecode. No other module does.

A function's exception table maps each instruction to the place where its exceptions go. The body of
a `try` or `with` is mapped to its *handler*, which begins with PUSH_EXC_INFO. The handler is mapped
to a *clean-up* block. The clean-up block is mapped to the next enclosing statement.
"""

import dis
from collections import ChainMap
from collections.abc import Container, Iterator
from functools import lru_cache
from itertools import count, islice
from types import CodeType, FrameType
from typing import NamedTuple

from taskq.primitives.lazy_imports import lookup

# The names in one `except` clause, split at their dots: `except (a.B, C)` is [["a", "B"], ["C"]].
Names = list[list[str]]
# The classes that one `except` clause catches.
Clause = tuple[type[BaseException], ...]

_VARIABLE_LOADS = ("LOAD_GLOBAL", "LOAD_NAME", "LOAD_DEREF", "LOAD_FAST")
_NO_OPERATIONS = ("NOP", "NOT_TAKEN")
_INSTRUCTION_SIZE = 2
_EXIT_METHODS = ("__exit__", "__aexit__")
# These only resume the generator of a `@contextmanager`, which has its own `finally` block.
_GENERATOR_EXITS = ("_GeneratorContextManager.__exit__", "_AsyncGeneratorContextManager.__aexit__")
_CACHE_SIZE = 1_024

# The results of `_find_finally_offsets`, which every new step needs. Hashing code is slow, so the
# key is the id of the code. The value includes the code, which keeps that id from being reused.
_finally_offsets: dict[int, tuple[CodeType, Container[int]]] = {}


class Statement(NamedTuple):
    """A `try` or `with` statement that encloses an instruction."""

    # Whether the instruction is in one of the statement's handlers, and not in its body.
    is_handling: bool
    # The `except` clauses. Empty for `finally` and `with`. A bare `except` counts as BaseException,
    # and so does a clause with a computed class, such as `except errors():`.
    clauses: list[Clause]
    # The classes that are caught only to be raised again at once. They are not in `clauses`.
    passed: Clause

    def catches(self, kind: type[BaseException]) -> bool:
        """Returns whether one of the clauses handles an exception of this class."""
        return kind not in self.passed and any(issubclass(kind, clause) for clause in self.clauses)


def statements_around(frame: FrameType, offset: int) -> Iterator[Statement]:
    """Yields the statements that enclose an instruction, innermost first. Skips taskq's code."""
    if _is_of_taskq(frame):
        return
    table = _table_of(frame.f_code)
    for is_handling, clean_up in table.around(offset):
        if clean_up in table.clauses:
            yield _statement(frame, table, clean_up, is_handling=is_handling)


def tries_ahead(frame: FrameType) -> Iterator[Statement]:
    """Yields the `try` statements that begin after a frame's current instruction."""
    if _is_of_taskq(frame):
        return
    table = _table_of(frame.f_code)
    begun = {
        clean_up
        for offset in table.targets
        if offset <= frame.f_lasti
        for _, clean_up in table.around(offset)
    }
    for clean_up, clauses in table.clauses.items():
        if clean_up not in begun and (clauses or clean_up in table.finally_clean_ups):
            yield _statement(frame, table, clean_up, is_handling=False)


def _statement(frame: FrameType, table: _Table, clean_up: int, *, is_handling: bool) -> Statement:
    caught = [_classes(frame, names) or (BaseException,) for names in table.clauses[clean_up]]
    return Statement(is_handling, caught, _classes(frame, table.passed.get(clean_up, [])))


def _is_of_taskq(frame: FrameType) -> bool:
    name: str = frame.f_globals.get("__name__", "")
    return name.startswith("taskq.")


def is_in_finally(frame: FrameType) -> bool:
    """Returns whether a frame is in a `finally` block or exit method, whatever has led there."""
    code = frame.f_code
    known = _finally_offsets.get(id(code))
    if known is None:
        if len(_finally_offsets) >= _CACHE_SIZE:
            _finally_offsets.clear()
        known = _finally_offsets[id(code)] = code, _find_finally_offsets(frame)
    return frame.f_lasti in known[1]


def _find_finally_offsets(frame: FrameType) -> Container[int]:
    """Returns the instructions of a frame's function for which `is_in_finally` is true.

    Python compiles a `finally` block several times. Only the copy for exceptions is marked as a
    handler, but all copies have the same position in the source.
    """
    code = frame.f_code
    if _is_of_taskq(frame):
        return ()
    if code.co_name in _EXIT_METHODS and code.co_qualname not in _GENERATOR_EXITS:
        return range(len(code.co_code))
    if not code.co_exceptiontable:
        return ()
    table = _table_of(code)
    positions = dict(zip(count(0, _INSTRUCTION_SIZE), code.co_positions(), strict=False))
    in_handlers = {
        position
        for offset, position in positions.items()
        for is_handling, clean_up in table.around(offset)
        if is_handling and clean_up in table.finally_clean_ups
    }
    return {offset for offset, position in positions.items() if position in in_handlers}


def discards_result(frame: FrameType) -> bool:
    """Returns whether a suspended coroutine will ignore the result of its current `await`."""
    return frame.f_lasti in _table_of(frame.f_code).discarding


class _Table:
    """The exception handling of one function. All integers are offsets of instructions."""

    def __init__(self, code: CodeType) -> None:
        bytecode = dis.Bytecode(code)
        instructions = list(bytecode)
        # For each instruction, where its exceptions go.
        self.targets: dict[int, int] = {
            offset: entry.target
            for entry in bytecode.exception_entries  # type: ignore[attr-defined]
            for offset in range(entry.start, entry.end, _INSTRUCTION_SIZE)
        }
        self._opnames = {instruction.offset: instruction.opname for instruction in instructions}
        # The first instruction of each handler.
        self.handlers = {
            offset for offset, name in self._opnames.items() if name == "PUSH_EXC_INFO"
        }
        # The `except` clauses of each handler, keyed by its clean-up block.
        self.clauses: dict[int, list[Names]] = {}
        for handler in self.handlers:
            # A bare `except` pops the exception at once. It is a clause without names.
            is_bare = self._opnames[handler + _INSTRUCTION_SIZE] == "POP_TOP"
            clean_up = self.targets[handler]
            self.clauses[clean_up] = []
            if is_bare:
                self.clauses[clean_up].append([])
        # The names in clauses like `except X: raise`, also keyed by the clean-up block.
        self.passed: dict[int, Names] = {}
        # The instructions of each `await` whose result is ignored.
        self.discarding: set[int] = set()
        self._scan(instructions)
        # The clean-up blocks of the handlers that belong to a `finally`.
        self.finally_clean_ups = {
            self.targets[handler]
            for handler in self.handlers
            if not (self.clauses[self.targets[handler]] or self.targets[handler] in self.passed)
            and self._opnames[handler + _INSTRUCTION_SIZE] != "WITH_EXCEPT_START"
        }
        self._opnames.clear()  # The table is cached, and no longer needs these.

    def around(self, offset: int) -> Iterator[tuple[bool, int]]:
        """Yields a pair for each enclosing statement, innermost first.

        The pair has whether the instruction is in the statement's handler, and its clean-up block.
        """
        while offset in self.targets:
            target = self.targets[offset]
            # Exceptions go from a body to the handler, and from there to the clean-up block.
            is_handling = target not in self.handlers
            offset = target if is_handling else self.targets[target]
            yield is_handling, offset

    def _scan(self, instructions: list[dis.Instruction]) -> None:
        """Finds the `except` clauses and the `await` expressions."""
        names: Names = []  # The names that were loaded since the start of the current block.
        for index, instruction in enumerate(instructions):
            argument = instruction.argval
            if instruction.is_jump_target or instruction.offset in self.handlers:
                names = []
            if instruction.opname.startswith(_VARIABLE_LOADS):
                # Some instructions load two variables.
                loaded = argument if isinstance(argument, tuple) else [argument]
                names += [[name] for name in loaded]
            elif instruction.opname == "LOAD_ATTR" and names:
                names[-1].append(argument)
            elif instruction.opname in ("CHECK_EXC_MATCH", "CHECK_EG_MATCH"):
                self._add_clause(names, instruction, instructions[index + 1 :])
                names = []
            elif instruction.opname == "SEND":
                self._add_await(instruction)

    def _add_clause(
        self, names: Names, check: dis.Instruction, following: list[dis.Instruction]
    ) -> None:
        """Records the `except` clause in which `check` compares the exception with `names`."""
        clean_up = self.targets[check.offset]
        clauses = self.clauses[clean_up]
        rest = (later for later in following if later.opname not in _NO_OPERATIONS)
        jump_if_no_match = next(later for later in rest if "JUMP" in later.opname)
        # `rest` now continues after the jump. Its next instruction pops the exception or assigns it
        # to a name. Then the body begins.
        _pop_or_assign, body_start = islice(rest, 2)
        is_bare_raise = body_start.opname == "RAISE_VARARGS" and body_start.arg == 0
        if is_bare_raise:
            self.passed.setdefault(clean_up, []).extend(names)
        else:
            clauses.append(names)
        if (
            check.opname == "CHECK_EXC_MATCH"
            and self._opnames[jump_if_no_match.argval] == "POP_TOP"
        ):
            clauses.append([])  # A bare `except` follows.

    def _add_await(self, send: dis.Instruction) -> None:
        """Records an `await` if the instruction after it pops its result."""
        # SEND jumps to this offset when the `await` has finished.
        after = send.argval
        if self._opnames[after] == "END_SEND":
            after += _INSTRUCTION_SIZE
        if self._opnames[after] == "POP_TOP":
            self.discarding.update(range(send.offset, after, _INSTRUCTION_SIZE))


_table_of = lru_cache(maxsize=_CACHE_SIZE)(_Table)


def _classes(frame: FrameType, names: Names) -> Clause:
    """Resolves the names of an `except` clause to classes, using the variables of a frame."""
    variables = ChainMap(frame.f_locals, frame.f_globals, frame.f_builtins)
    found: list[object] = []
    for name, *attributes in names:
        value = lookup(variables, name)
        for attribute in attributes:
            try:
                value = getattr(value, attribute, None)
            except ImportError:  # The attribute is imported lazily.
                value = None
        found += value if isinstance(value, tuple) else [value]
    return tuple(map(_as_exception_class, found))


def _as_exception_class(value: object) -> type[BaseException]:
    if isinstance(value, type) and issubclass(value, BaseException):
        return value
    return BaseException
