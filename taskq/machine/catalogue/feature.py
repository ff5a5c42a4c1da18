"""Answers queries about the catalogue, and registers the catalogue with the state machine.

The catalogue lists the task functions that workers have published. A function's *full name* is its
queue and its name, separated by a space. A `scope` is None if the caller may access every queue.
"""

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Iterator

from taskq.errors import Refusal
from taskq.limits import MIB
from taskq.machine.catalogue.lookup import find_function, hides_arguments, providers_of
from taskq.machine.catalogue.memory import COUNTS, DEFINITION, FAMILY, Catalogue, charge, full_name
from taskq.machine.catalogue.publishing import delete_function, not_found, publish_functions
from taskq.machine.catalogue.timeouts import raise_timeout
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

# A page ends once its definitions total this many bytes.
PAGE_SIZE_MAX = MIB // 2


def get_function(state: State, question: GetFunction, scope: KeyScope | None) -> Function | Refusal:
    """Returns a function with its definition. May refuse with `NOT_FOUND`."""
    function = find_function(state, question.queue, question.name, scope)
    return function or not_found(question.queue, question.name)


def list_functions(state: State, question: ListFunctions, scope: KeyScope | None) -> FunctionPage:
    """Returns a page of functions. The cursor is the full name of the page's last function."""
    catalogue = state.memory(Catalogue)
    size = 0
    functions: list[Function] = []
    for queue, name in _names(catalogue.names, question, scope):
        if len(functions) == question.limit or size >= PAGE_SIZE_MAX:
            last = functions[-1]
            return FunctionPage(functions, full_name(last.queue, last.name).encode())
        fields = [] if question.names_only else catalogue.fields(DEFINITION, full_name(queue, name))
        functions.append(Function(queue, name, *fields))
        size += len(functions[-1].definition)
    return FunctionPage(functions, None)


def _names(
    names: list[str], question: ListFunctions, scope: KeyScope | None
) -> Iterator[tuple[str, str]]:
    """Yields the queue and name of each function after the cursor that the query should list."""
    only_queue = asked_queue(question.queue, scope)
    prefix = prefix_of(scope) if only_queue is None else full_name(only_queue, "")
    after = (question.after or b"").decode("utf-8", "replace")
    first_with_prefix = bisect_left(names, prefix)
    first_after_cursor = bisect_right(names, after)
    position = max(first_with_prefix, first_after_cursor)
    while position < len(names) and names[position].startswith(prefix):
        queue, _, name = names[position].partition(" ")
        position += 1
        if covers(scope, queue):
            yield queue, name
        else:
            # Skip the rest of this queue. `BEHIND` sorts after every function name.
            position = bisect_right(names, full_name(queue, BEHIND), position)


class _CatalogueTally(Tally):
    """Checks that each tenant's stored byte count equals the size of the tenant's records.

    API keys with the same scope form one tenant, and share a storage quota.
    """

    def __init__(self) -> None:
        # For each tenant, the stored size minus the sizes of the records seen so far.
        self._missing: Counter[str] = Counter()

    def take(self, key: bytes, record: bytes) -> None:
        """Counts one stored record."""
        if key == COUNTS:
            _, sizes = unpack(record)
            self._missing.update(dict(sizes))
        else:
            self._missing.subtract(charge(key, record))

    def mistakes(self) -> Iterator[str]:
        """Yields a message if the sizes do not match."""
        if any(self._missing.values()):
            yield "the published functions do not have the size that the state counts"


CATALOGUE = Feature(
    handlers={PublishFunctions: publish_functions, DeleteFunction: delete_function},
    questions={ListFunctions: list_functions, GetFunction: get_function},
    scope_rules={},
    memory=Catalogue,
    growing=(PublishFunctions,),  # refused while the disk is nearly full
    families=(FAMILY,),
    tally=_CatalogueTally,
    redrive=raise_timeout,
    hides=hides_arguments,
    providers=providers_of,
)
