"""Checks a trace against the promises of declared undos, which are compensating tasks.

Like a payment provider, the checks ignore an effect whose idempotency key they have seen before.
"""

from collections.abc import Iterator

from chaos.effects.undos.play import Line, Outcome
from chaos.effects.undos.programs import ROOT, Plan, Program

EFFECTS = ("do", "undo", "ship")


def problems(program: Program, outcome: Outcome) -> list[str]:
    """Returns the broken promises, each as "W1 rule: details"."""
    if not outcome.has_ended:
        return [f"W5 everything ends: {outcome.endings}"]
    found = list(_calls(outcome.trace))
    trace = _without_repeats(outcome.trace)
    for owner, ending in outcome.endings.items():
        plan = program.plans[ending.name]
        account = _Account(plan)
        for line in trace:
            if line.owner == owner:
                found += account.add(line)
        may_remain = set() if ending.name == ROOT else _not_repeated(owner, outcome.trace)
        found += account.close(may_remain, has_returned=ending.state == "done")
        found += _sequence(owner, plan, outcome.trace)
        found += _causes(owner, plan, trace)
        found += _cancellation(owner, trace)
        if ending.state == "done":
            found += _children(plan, outcome)
    return list(dict.fromkeys(found))


def _without_repeats(trace: list[Line]) -> list[Line]:
    keys = set()
    lines = []
    for line in trace:
        if line.kind in EFFECTS:
            if line.detail in keys:
                continue
            keys.add(line.detail)
        lines.append(line)
    return lines


def _not_repeated(owner: str, trace: list[Line]) -> set[str]:
    """Returns the items that a child did before a redrive with the old keys, and not since.

    The child had returned, which commits its work. Its successor has the same keys and so the same
    owner, but undoes only the items that it reaches.
    """
    done: set[str] = set()
    earlier: set[str] = set()
    for line in trace:
        if line.kind == "old keys":
            earlier = set(done)
        elif line.kind == "do" and line.owner == owner:
            done.add(line.item)
            earlier.discard(line.item)
    return earlier


def _calls(trace: list[Line]) -> Iterator[str]:
    first_uses: dict[str, Line] = {}
    for line in trace:
        if line.kind == "mismatch":
            yield f"W4 a result belongs to its call: {line.item} got {line.detail}"
        elif line.kind in EFFECTS and first_uses.setdefault(line.detail, line) != line:
            yield f"W4 a key belongs to one call: {line.kind} {line.item}"


class _Account:
    """Follows the effects of one workflow."""

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        # The items that are done and not undone, and the parcels that are shipped.
        self._held: set[str] = set()
        self._committed: set[str] = set()

    def add(self, line: Line) -> Iterator[str]:
        """Books a line, and yields the promises that it breaks."""
        if line.kind in ("do", "ship"):
            if line.item in self._held:
                yield f"W4 an effect happens once: {line.item}"
            self._held.add(line.item)
        if line.kind == "ship":
            self._committed |= {line.item, *self._plan.commits[line.item]}
            for item in self._committed - self._held:
                yield f"W1 what is shipped is paid: {item}"
        elif line.kind == "undo":
            if line.item in self._committed:
                yield f"W1 committed work is not undone: {line.item}"
            self._held.discard(line.item)
        elif line.kind == "settled":
            for item in self._held - self._committed:
                yield f"W1 the status names a pending undo: {item}"

    def close(self, may_remain: set[str], *, has_returned: bool) -> Iterator[str]:
        """Compares what remains with what the workflow's ending requires."""
        expected = self._committed
        if has_returned:
            expected = {*self._plan.older, *self._plan.commits} - self._plan.always
        for item in self._held - expected - may_remain:
            yield f"W1 an undo that is due runs: {item}"
        for item in expected - self._held:
            yield f"W1 successful work remains: {item}"


def _sequence(owner: str, plan: Plan, trace: list[Line]) -> Iterator[str]:
    """Checks that undos run last, and newest first."""
    undone: set[str] = set()
    # After an undo has failed, those with `always` may run before newer ones.
    may_overtake: set[str] = set()
    # An undo at which the workflow has stopped is stored by the corrected code, and runs first.
    is_first_late = False
    for line in trace:
        is_own = line.owner == owner
        if line.kind == "redrive":
            undone.clear()
        elif is_own and line.kind == "dead" and "has other arguments" in line.detail:
            is_first_late = True
        elif is_own and line.kind == "undo" and is_first_late:
            is_first_late = False
        elif is_own and line.kind == "refused" and line.detail == "undo":
            may_overtake = plan.always
        elif is_own and line.kind == "undo":
            for item in undone.intersection(plan.older[line.item]) - may_overtake:
                yield f"W1 undos run newest first: {item} before {line.item}"
            undone.add(line.item)
        elif undone and line.kind in EFFECTS and (is_own or line.owner.startswith(f"{owner}/")):
            yield f"W1 undos wait for steps and children: {line.kind} {line.item}"


def _causes(owner: str, plan: Plan, trace: list[Line]) -> Iterator[str]:
    """Checks that nothing is undone before the first failure or cancellation."""
    for line in trace:
        if line.kind in ("cancel", "failure", "refused"):
            return
        if line.owner == owner and line.kind == "undo" and line.item not in plan.always:
            yield f"W1 a bug or crash undoes nothing: {line.item}"


def _cancellation(owner: str, trace: list[Line]) -> Iterator[str]:
    """Checks that work which ends after a cancellation is never committed."""
    is_cancelled = False
    late_items: set[str] = set()
    for line in trace:
        if line.kind == "redrive":
            is_cancelled = False
            late_items.clear()
        elif line.owner != owner:
            continue
        elif line.kind == "cancel":
            is_cancelled = True
        elif line.kind == "do" and is_cancelled:
            late_items.add(line.item)
        elif line.kind == "ship" and late_items:
            yield f"W2 a cancellation prevents later commits: {line.item}"


def _children(plan: Plan, outcome: Outcome) -> Iterator[str]:
    endings = outcome.endings.values()
    completed = {ending.name for ending in endings if ending.state in ("done", "rolled back")}
    for name in set(plan.children) - completed:
        yield f"W4 a child with a result has completed: {name}"
