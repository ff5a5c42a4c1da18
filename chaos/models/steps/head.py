"""Models the state machine's records of a workflow, and how each log entry changes them."""

from typing import NamedTuple

from chaos.models.steps.rule import Variant

READY, LEASED, SUSPENDED = "ready", "leased", "suspended"
DEAD, COMPLETED, CANCELLED = "dead", "completed", "cancelled"
# Kinds of records. The last two are also the names of their only records.
STEP, CHILD, TIMER, SIGNAL, CANCEL, PLACE = "step", "child", "timer", "signal", "cancel", "place"
FAILED = "failed"
# The child of this name is refused, and a cancel does not end the other one at once.
REFUSED, SLOW = "refused", "left"


class Record(NamedTuple):
    """A step. `number` is that of its result, or 0. A child's id is `made`."""

    name: str
    kind: str
    value: str = ""
    made: int = 0
    number: int = 0


Records = tuple[Record, ...]


class Head(NamedTuple):
    """`born` tells tasks of one id apart; `keys` are those of signals that a restart has dropped;
    `children` are name and id of those that have not ended, also if their step was dropped."""

    born: int = 0
    phase: str = READY
    has_begun: bool = False
    records: Records = ()
    last: int = 0
    ended: int = 0
    told: int = 0
    wanted: tuple[int, int] = (0, 0)
    generation: int = 0
    restarts: int = 0
    keys: frozenset[str] = frozenset()
    children: frozenset[tuple[str, int]] = frozenset()


def find(records: Records, name: str) -> Record | None:
    """The record of a name."""
    return next((record for record in records if record.name == name), None)


def put(head: Head, new: Records, variant: Variant) -> Head:
    """Stores results, children and timers. A known name changes nothing."""
    head = head._replace(has_begun=True)
    for record in new:
        if find(head.records, record.name):
            continue
        head = _add(head, record, has_result=record.kind not in (CHILD, TIMER))
        if record.kind != CHILD:
            continue
        child = record.name, head.last
        head = head._replace(children=head.children | {child})
        is_late = find(head.records, CANCEL) and not find(head.records, PLACE)
        if record.name == REFUSED:
            head = end_child(head, child, FAILED, variant)
            head = head._replace(ended=head.ended - (variant is Variant.REFUSAL_UNCOUNTED))
        elif is_late and variant is not Variant.LATE_CHILD_ESCAPES:
            head = end_child(head, child, CANCELLED, variant)
    return head


def wait(head: Head, ended: int, told: int, variant: Variant) -> Head:
    """Ends the run until one of the counts is reached."""
    head = head._replace(phase=SUSPENDED, wanted=(ended, told))
    return head if variant is Variant.WAIT_UNCHECKED else _wake(head)


def end_child(head: Head, child: tuple[str, int], value: str, variant: Variant) -> Head:
    """A child ends, and its step takes the result."""
    head = head._replace(children=head.children - {child})
    record = find(head.records, child[0])
    if record is None or record.number:
        return head
    if record.made != child[1] and variant is not Variant.ANY_CHILD:
        return head
    if head.phase == DEAD and variant is Variant.DEAD_COLLECTS_NOTHING:
        return head
    return _wake(_fill(head, record, value)._replace(ended=head.ended + 1))


def fire(head: Head, timer: Record) -> Head:
    """A timer is due."""
    return _wake(_fill(head, timer, "")._replace(told=head.told + 1))


def signal(head: Head, key: str) -> Head:
    """A signal arrives, perhaps for the second time."""
    if key in head.keys or find(head.records, key):
        return head
    return _wake(_add(head, Record(key, SIGNAL))._replace(told=head.told + 1))


def cancel(head: Head, variant: Variant) -> Head:
    """The cancel gets its number, and then goes on to the children."""
    head = _wake(_add(head, Record(CANCEL, CANCEL))._replace(told=head.told + 1))
    return cancel_children(head, variant)


def cancel_children(head: Head, variant: Variant) -> Head:
    """Cancels the children that have not ended."""
    for child in sorted(head.children):
        if child[0] != SLOW:
            head = end_child(head, child, CANCELLED, variant)
    return head


def drop(head: Head, names: set[str]) -> Head:
    """Drops steps. Their children may take long to stop."""
    kept = tuple(record for record in head.records if record.name not in names)
    return head._replace(records=kept, generation=head.generation + 1)


def restart(head: Head, seen: Records, variant: Variant) -> Head:
    """Ends the run, which has `seen` some records, and starts the task anew."""
    read = {record.value for record in head.records if record.kind == STEP} - {""}
    signals = seen if variant is Variant.RESTART_DROPS_SIGNALS else head.records
    kept = {record.name for record in signals if record.kind == SIGNAL} - read
    if not find(head.records, PLACE) and variant is not Variant.RESTART_DROPS_CANCEL:
        kept.add(CANCEL)
    keys = head.keys if variant is Variant.RESTART_FORGETS_KEYS else head.keys | read
    head = drop(head, {record.name for record in head.records} - kept)
    return head._replace(phase=READY, restarts=head.restarts + 1, keys=keys)


def _add(head: Head, record: Record, *, has_result: bool = True) -> Head:
    number = head.last + 1
    record = record._replace(made=number, number=number * has_result)
    return head._replace(records=(*head.records, record), last=number)


def _fill(head: Head, record: Record, value: str) -> Head:
    filled = record._replace(value=value, number=head.last + 1)
    records = tuple(filled if one == record else one for one in head.records)
    return head._replace(records=records, last=head.last + 1)


def _wake(head: Head) -> Head:
    ended, told = head.wanted
    if head.phase == SUSPENDED and (head.ended >= ended or head.told >= told):
        return head._replace(phase=READY, wanted=(0, 0))
    return head
