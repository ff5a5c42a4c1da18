"""What the catalogue adds to the machine: its questions, and the check of its records."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Iterator

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import MIB
from taskq.machine.catalogue.memory import COUNTS, DEFINITION, FAMILY, Catalogue, charge, full_name
from taskq.machine.catalogue.publishing import delete_function, not_found, publish_functions
from taskq.machine.live.feature import Feature, Tally
from taskq.machine.live.scope import BEHIND, KeyScope, asked_queue, covers, prefix_of
from taskq.machine.live.state import State
from taskq.machine.records.record import unpack
from taskq.messages.catalogue import (
    DeleteFunction,
    Function,
    FunctionPage,
    GetFunction,
    ListFunctions,
    PublishFunctions,
)
from taskq.text.refusal_text import RAISE_LEVEL_ADVICE

# A page ends when its definitions have so many bytes.
PAGE_SIZE_MAX = MIB // 2
_TOO_EARLY = refuse(
    ErrorCode.UNKNOWN_MESSAGE,
    f"the catalogue needs feature level {levels.CATALOGUE}: {RAISE_LEVEL_ADVICE}",
)


def get_function(state: State, question: GetFunction, _: KeyScope | None) -> Function | Refusal:
    """Refused with NOT_FOUND."""
    if state.lacks(levels.CATALOGUE):
        return _TOO_EARLY
    queue, name = question.queue, question.name
    fields = state.memory(Catalogue).fields(DEFINITION, full_name(queue, name))
    return Function(queue, name, *fields) if fields else not_found(queue, name)


def list_functions(
    state: State, question: ListFunctions, scope: KeyScope | None
) -> FunctionPage | Refusal:
    """The cursor is the full name of the page's last function."""
    if state.lacks(levels.CATALOGUE):
        return _TOO_EARLY
    catalogue, size = state.memory(Catalogue), 0
    found: list[Function] = []
    for queue, name in _names(catalogue.names, question, scope):
        if len(found) == question.limit or size >= PAGE_SIZE_MAX:
            return FunctionPage(found, full_name(found[-1].queue, found[-1].name).encode())
        fields = [] if question.names_only else catalogue.fields(DEFINITION, full_name(queue, name))
        found.append(Function(queue, name, *fields))
        size += len(found[-1].definition)
    return FunctionPage(found, None)


def _names(
    names: list[str], question: ListFunctions, scope: KeyScope | None
) -> Iterator[tuple[str, str]]:
    asked = asked_queue(question.queue, scope)
    prefix = prefix_of(scope) if asked is None else full_name(asked, "")
    after = (question.after or b"").decode("utf-8", "replace")
    place = max(bisect_left(names, prefix), bisect_right(names, after))
    while place < len(names) and names[place].startswith(prefix):
        queue, _, name = names[place].partition(" ")
        place += 1
        if covers(scope, queue):
            yield queue, name
        else:
            place = bisect_right(names, full_name(queue, BEHIND), place)


class _CatalogueTally(Tally):
    """Compares the records with the bytes that are counted for each tenant."""

    def __init__(self) -> None:
        self._missing: Counter[str] = Counter()

    def take(self, key: bytes, record: bytes) -> None:
        """The next record."""
        if key == COUNTS:
            self._missing.update(dict(unpack(record)[1]))
        else:
            self._missing.subtract(charge(key, record))

    def mistakes(self) -> Iterator[str]:
        """What does not add up."""
        if any(self._missing.values()):
            yield "the published functions do not have the size that the state counts"


CATALOGUE = Feature(
    handlers={PublishFunctions: publish_functions, DeleteFunction: delete_function},
    questions={ListFunctions: list_functions, GetFunction: get_function},
    scope_rules={},
    memory=Catalogue,
    growing=(PublishFunctions,),
    families=(FAMILY,),
    tally=_CatalogueTally,
)
