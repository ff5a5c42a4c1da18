"""Defines the states and transitions of a workflow, its current run and its environment."""

from collections.abc import Iterator
from typing import NamedTuple

from chaos.models.explore import Broken, Step
from chaos.models.steps import head as machine
from chaos.models.steps.head import (
    CANCEL,
    CANCELLED,
    CHILD,
    COMPLETED,
    DEAD,
    FAILED,
    LEASED,
    PLACE,
    READY,
    SIGNAL,
    SLOW,
    STEP,
    SUSPENDED,
    TIMER,
    Head,
    Record,
    Records,
    find,
)
from chaos.models.steps.programs import DROP, PROGRAMS, PUT, RESTART, WAIT, Request, next_request
from chaos.models.steps.rule import Variant

NEVER = 99


class Known(NamedTuple):
    """What was read, up to the number `cursor`, and the counts of that moment."""

    records: Records = ()
    cursor: int = 0
    ended: int = 0
    told: int = 0
    born: int = 0
    generation: int = 0


class Run(NamedTuple):
    """`pages`: how many it has still to read; `horizon`: the number of the first one; `made`: the
    steps that it has made itself."""

    is_cached: bool
    known: Known = Known()
    pages: int = 0
    horizon: int = 0
    request: Request | None = None
    made: frozenset[str] = frozenset()


class Sent(NamedTuple):
    """A request with what it says of its run."""

    request: Request
    known: Known
    is_valid: bool = True


class State(NamedTuple):
    """`copy`: a request or a signal's key that will arrive again. `done`: what has happened outside
    the cluster; `handled`: the signals that waits have returned."""

    program: str
    faults: int
    head: Head = Head()
    run: Run | None = None
    cache: Known = Known()
    copy: Sent | str | None = None
    done: frozenset[str] = frozenset()
    handled: frozenset[str] = frozenset()


class Model:
    """Runs, results from outside, and an operator."""

    milestones = frozenset(
        {"claim", "read", "prepare", PUT, WAIT, RESTART, COMPLETED, CANCELLED, DEAD, "lose"}
        | {"repeat", "signal", "fire", "end", "cancel", "deploy", "redrive", "rewind", "reuse"}
    )

    def __init__(self, variant: Variant, wider: int = 0) -> None:
        self.variant, self.faults = variant, 1 + wider

    def initial(self) -> Iterator[State]:
        """Each workflow, just submitted."""
        return (State(name, self.faults) for name in PROGRAMS)

    def settled(self, state: object) -> bool:
        """The task has ended."""
        assert isinstance(state, State)
        return state.head.phase in (COMPLETED, CANCELLED, DEAD)

    def broken(self, state: State) -> str | None:
        """What the records show; the rest is said by the steps."""
        head = state.head
        if head.phase == SUSPENDED and self._next(state, head.records).deed != WAIT:
            return "the task is suspended although it could go on"
        if "cancel" in state.done and not find(head.records, CANCEL):
            return "a cancel is lost"
        for key in PROGRAMS[state.program].signals:
            if key in state.done and key not in state.handled and not find(head.records, key):
                return f"signal {key} is lost"
        if head.phase == COMPLETED and find(head.records, PLACE):
            return "the task completes although the cancel was raised in it"
        if head.phase != CANCELLED:
            return None
        place, undo = find(head.records, PLACE), find(head.records, "undo")
        if place and any(made < place.made and name != SLOW for name, made in head.children):
            return "a child has escaped the cancel"
        if state.program == "order" and (undo is None or undo.value == CANCELLED):
            return "the compensation was cancelled"
        return None

    def steps(self, state: State) -> Iterator[Step[State]]:
        """The worker, then the rest of the world."""
        if state.head.phase == READY:
            for is_cached in (True, False):
                run = Run(is_cached, pages=2 * state.head.has_begun)
                after = state._replace(head=state.head._replace(phase=LEASED), run=run)
                yield Step("claim", "by the worker" if is_cached else "by another one", after)
        if state.run is not None:
            yield from self._work(state, state.run)
        yield from self._results(state)
        yield from self._repeat(state)
        yield from self._operate(state)

    def _next(self, state: State, known: Records) -> Request:
        program = PROGRAMS[state.program]
        code = program.deployed if program.deployed and "deploy" in state.done else program.code
        return next_request(code, known, state.head.restarts, self.variant)

    # --- the run ----------------------------------------------------------------------------------

    def _work(self, state: State, run: Run) -> Iterator[Step[State]]:
        if state.faults:
            after = _end_run(state, state.head._replace(phase=READY))
            yield Step("lose", "the run", after._replace(faults=state.faults - 1), fault=True)
        if run.pages:
            yield Step("read", "", self._read(state, run))
        elif run.request is None:
            yield self._prepare(state, run)
        else:
            yield from self._send(state, run, run.request)

    def _read(self, state: State, run: Run) -> State:
        """The first page has the counts and one number; the second has the rest."""
        head, known, variant = state.head, run.known, self.variant
        if run.pages == 2:
            if run.is_cached and self._holds(state.cache, head):
                known = state.cache
            known = Known(*known[:2], head.ended, head.told, head.born, head.generation)
            run = run._replace(horizon=head.last)
        elif variant is Variant.COUNTS_OF_LAST_PAGE:
            known = known._replace(ended=head.ended, told=head.told)
        until = min(known.cursor + 1, run.horizon) if run.pages == 2 else run.horizon
        found = []
        for record in head.records:
            has_moved = record.number and variant is Variant.RECORD_MOVES
            if known.cursor < record.number <= until:
                found.append(record)
            elif known.cursor < record.made <= until and not has_moved:
                found.append(record._replace(value="", number=0))
        known = known._replace(records=_merged(known.records, found), cursor=until)
        if until < run.horizon:
            return state._replace(run=run._replace(known=known, pages=1))
        run = run._replace(known=known, pages=0, horizon=0)
        return state._replace(run=run, cache=known if run.is_cached else state.cache)

    def _holds(self, cache: Known, head: Head) -> bool:
        return (cache.born == head.born or self.variant is Variant.CACHE_BY_GENERATION) and (
            cache.generation == head.generation or self.variant is Variant.CACHE_BY_ID
        )

    def _prepare(self, state: State, run: Run) -> Step[State]:
        """The workflow's code runs up to its next request."""
        request, stored = self._next(state, run.known.records), state.head.records
        detail = " ".join([request.deed, *(record.name for record in request.new)])
        if sentence := _mistake(state, run.known.records, request):
            return Step("prepare", detail, Broken(sentence))
        if request.error:
            name, *later = request.error
            if self.variant is Variant.ONLY_NEW_STEPS:
                later = [one for one in later if one in run.made]
            request = request._replace(error=() if later else (name,))
            if request.error and self.variant is Variant.DROP_THEN_DIE and find(stored, name):
                request = request._replace(deed=DROP)
        done = state.done | {record.name for record in request.new} & {"refund"}
        return Step("prepare", detail, state._replace(run=run._replace(request=request), done=done))

    def _send(self, state: State, run: Run, request: Request) -> Iterator[Step[State]]:
        sent = Sent(request, run.known)
        head = self._apply(state.head, sent)
        new = [record for record in head.records if not find(state.head.records, record.name)]
        done = state.done | {f"made {record.name}" for record in new if record.kind == CHILD}
        winners = {record.value for record in new if record.kind == STEP}
        handled = state.handled | winners & set(PROGRAMS[state.program].signals)
        state = state._replace(head=head, done=done, handled=handled)
        for after in self._answered(state, run, new):
            yield Step(request.deed, "", after)
            if state.faults:
                copy = sent._replace(is_valid=head.phase == LEASED)
                after = after._replace(faults=state.faults - 1, copy=copy)
                yield Step(request.deed, "that will be repeated", after, fault=True)

    def _answered(self, state: State, run: Run, new: list[Record]) -> Iterator[State]:
        head = state.head
        if head.phase != LEASED:
            yield _end_run(state, head)
            return
        # The answer does not say what has become of a child.
        own = [one._replace(value="", number=0) if one.kind == CHILD else one for one in new]
        known = run.known._replace(records=_merged(run.known.records, own))
        made = run.made | {record.name for record in new}
        run = Run(run.is_cached, known, made=made & {"refund"})
        if self.variant is Variant.CURSOR_BY_PUT and run.is_cached:
            state = state._replace(cache=known._replace(cursor=head.last))
        if self.variant is Variant.COUNTS_OF_PUT:
            run = run._replace(known=known._replace(ended=head.ended, told=head.told))
        yield state._replace(run=run)
        if (head.ended, head.told) != (known.ended, known.told):
            yield state._replace(run=run._replace(pages=2))

    def _apply(self, head: Head, sent: Sent) -> Head:
        (deed, new, lacking, error), known, variant = sent.request, sent.known, self.variant
        if not sent.is_valid and (variant is not Variant.ANY_TOKEN or deed != PUT):
            return head
        head = machine.put(head, new, variant)
        if deed == WAIT:
            told = NEVER if lacking and variant is Variant.ONLY_CHILDREN else known.told + 1
            return machine.wait(head, known.ended + lacking if lacking else NEVER, told, variant)
        if deed == RESTART:
            return machine.restart(head, known.records, variant)
        if error:
            head = machine.drop(head, set(error))
        if deed == CANCELLED and variant is Variant.NONE_SPARED:
            head = machine.cancel_children(head, variant)
        return head if deed in (PUT, DROP) else head._replace(phase=deed)

    # --- the world --------------------------------------------------------------------------------

    def _results(self, state: State) -> Iterator[Step[State]]:
        head, program = state.head, PROGRAMS[state.program]
        if head.phase in (COMPLETED, CANCELLED):
            return
        # The children of the order never end by themselves: what becomes of them is the question.
        for child in sorted(head.children) if state.program != "order" else ():
            may_fail = child[0] == program.failing and "redrive" not in state.done
            value = FAILED if may_fail else str(child[1])
            after = machine.end_child(head, child, value, self.variant)
            yield Step("end", f"of {child[0]}: {value}", state._replace(head=after))
        for record in head.records:
            if record.kind == TIMER and not record.number:
                yield Step("fire", record.name, state._replace(head=machine.fire(head, record)))
        for key in [key for key in program.signals if key not in state.done][:1]:
            sent = state._replace(head=machine.signal(head, key), done=state.done | {key})
            yield Step("signal", key, sent)
            if state.faults:
                sent = sent._replace(faults=state.faults - 1, copy=key)
                yield Step("signal", f"{key} that will be repeated", sent, fault=True)

    def _repeat(self, state: State) -> Iterator[Step[State]]:
        copy, head = state.copy, state.head
        if copy is None or head.phase in (COMPLETED, CANCELLED):
            return
        after = machine.signal(head, copy) if isinstance(copy, str) else self._apply(head, copy)
        if after != head:
            yield Step("repeat", "", Broken("a repeat has changed the task"), fault=True)
        yield Step("repeat", "", state._replace(copy=None), fault=True)

    def _operate(self, state: State) -> Iterator[Step[State]]:
        """Each of these happens at most once, and no task needs them in order to end."""
        head, program, done = state.head, PROGRAMS[state.program], state.done

        def step(deed: str, after: State, *, forgets: tuple[str, ...] = ()) -> Step[State]:
            mark = "redrive" if deed == "rewind" else deed
            now = (after.done | {mark}) - {f"made {name}" for name in forgets}
            return Step(deed, "", after._replace(done=now), fault=True)

        is_open = head.has_begun and head.phase in (READY, LEASED, SUSPENDED)
        if program.may_cancel and is_open and "cancel" not in done:
            yield step("cancel", state._replace(head=machine.cancel(head, self.variant)))
        if program.deployed and head.phase == READY and "deploy" not in done:
            yield step("deploy", state)
        if program.may_reuse_id and head.phase == COMPLETED and not head.born:
            yield step("reuse", State(state.program, 0, Head(born=1), cache=state.cache))
        if program.failing and head.phase == DEAD and "redrive" not in done:
            ready = head._replace(phase=READY)
            yield step("redrive", state._replace(head=ready), forgets=(program.failing,))
            if first := find(head.records, program.rewind):
                names = {record.name for record in head.records if record.made >= first.made}
                after = state._replace(head=machine.drop(ready, names))
                yield step("rewind", after, forgets=(program.failing, *names))


def _mistake(state: State, known: Records, request: Request) -> str | None:
    """What is wrong with what a run knows, or with what it is about to do."""
    stored = state.head.records
    for record in known:
        real = find(stored, record.name)
        if request.deed != DEAD and (real is None or (record.number and real != record)):
            return f"the run knows a result of {record.name} that is not stored"
        if record.kind == CHILD and record.value.isdigit() and record.value != str(record.made):
            return f"step {record.name} has the result of another child"
    for record in request.new:
        if find(stored, record.name) or f"made {record.name}" in state.done:
            return f"{record.name} is done twice"
        if record.name == "ship" and "refund" in state.done:
            return "the order is shipped after its refund"
        if record.kind == STEP and record.value:
            rivals = [one for one in stored if one.number and one.kind in (SIGNAL, TIMER)]
            if record.value != min(rivals, key=lambda one: one.number).name:
                return "a wait is won by a later result"
    return None


def _end_run(state: State, head: Head) -> State:
    copy = state.copy._replace(is_valid=False) if isinstance(state.copy, Sent) else state.copy
    return state._replace(head=head, run=None, copy=copy)


def _merged(records: Records, new: list[Record]) -> Records:
    by_name = {record.name: record for record in (*records, *new)}
    return tuple(sorted(by_name.values(), key=lambda record: record.made))
