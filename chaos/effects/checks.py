"""Checks the trace of a workflow against the promises W1 to W6 in `docs/reference/promises.md`."""

from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import Any

from chaos.effects.play import Outcome
from chaos.effects.programs import MAX_RETRIES, Program
from chaos.effects.shop import Line, Note


def problems(program: Program, outcome: Outcome) -> list[str]:
    """The broken promises, each as "W1 rule: details"."""
    if outcome.state not in ("COMPLETED", "CANCELLED", "DEAD"):
        return [f"W5 everything ends: the order is {outcome.state}"]
    found = [
        *_refunds(outcome),
        *_cancels(outcome),
        *_signals(outcome),
        *_answers(outcome),
        *_replays(outcome),
        *_attempts(program, outcome),
    ]
    return list(dict.fromkeys(found))


def _of(outcome: Outcome, kind: str) -> list[Line]:
    """The lines of a kind, without those of lost runs."""
    return [one for one in outcome.trace if one.kind == kind and one.run not in outcome.lost]


def _effects(outcome: Outcome) -> list[str]:
    """In their order. An effect counts once for each key, also if its run was lost."""
    pairs = [(one.what, one.value) for one in outcome.trace if one.kind == "effect"]
    return [what for what, _ in dict.fromkeys(pairs)]


def _is_shipped(outcome: Outcome) -> bool:
    return outcome.state == "COMPLETED" and outcome.result is not None


def _refunds(outcome: Outcome) -> Iterator[str]:
    effects = _effects(outcome)
    bought = outcome.result if _is_shipped(outcome) else []
    for item in [what.split()[1] for what in effects if what.startswith("charge ")] + bought:
        charge, refund = f"charge {item}", f"refund {item}"
        if item in bought:
            if charge not in effects or refund in effects:
                yield f"W1 what is shipped is paid: {item}"
        elif refund not in effects:
            yield f"W1 a charge is refunded: {item}"
        elif effects.index(refund) < effects.index(charge):
            yield f"W1 a refund comes after its charge: {item}"


def _cancels(outcome: Outcome) -> Iterator[str]:
    trace = outcome.trace
    cancels = [one for one in _of(outcome, "cancel") if one.value]
    if not cancels:
        if outcome.state == "CANCELLED":
            yield "W2 only a cancel cancels: there was none"
        return
    # A cancel may be too late for the last step. So may one whose run is lost just before it.
    later = [(one.kind, one.what) for one in trace[trace.index(cancels[0]) :]]
    marks = [kind for kind, what in later if kind == "kill" or (kind, what) == ("effect", "pack")]
    is_in_time = "effect" in marks and marks[-1] != "kill"
    is_deferred = any(kind == "effect" and what.startswith("refund ") for kind, what in later)
    if (_is_shipped(outcome) and is_in_time) or (outcome.state == "DEAD" and is_deferred):
        yield f"W2 no cancel vanishes: the order is {outcome.state}"


def _signals(outcome: Outcome) -> Iterator[str]:
    accepted = Counter(one.what for one in _of(outcome, "note") if one.value)
    reads = {(one.what, one.value.text) for one in _of(outcome, "saw") if type(one.value) is Note}
    read = Counter(text for _, text in reads)
    for text in accepted:
        if max(accepted[text], read[text]) > 1:
            yield f"W3 a key counts once: {text} is accepted {accepted[text]}, read {read[text]}"
    sent = sum(bool(one.value) for one in _of(outcome, "approval") + _of(outcome, "wish"))
    taken = {one.what for one in _of(outcome, "saw") if one.what.startswith(("approval ", "wish "))}
    if (left := accepted.total() + sent - read.total() - len(taken)) != outcome.unread_count:
        yield f"W3 a signal is read or shown: {left} unread, {outcome.unread_count} shown"


def _answers(outcome: Outcome) -> Iterator[str]:
    seen = {one.what for one in _of(outcome, "saw")}
    for one in _of(outcome, "answer"):
        if one.value != (f"did {one.what}" if f"answered {one.what}" in seen else None):
            yield f"W6 each ask has its own answer: {one.what} got {one.value!r}"
    values: list[Any] = [one.value for one in _of(outcome, "value")]
    read_count = sum(what.startswith("wish ") for what in seen)
    if values and (values != sorted(values) or values[-1] != read_count):
        yield f"W6 no value goes back, and the last one stays: {values} after {read_count} signals"


def _replays(outcome: Outcome) -> Iterator[str]:
    effects = _effects(outcome)
    for what, count in Counter(effects).items():
        if count > 1:
            yield f"W4 an effect happens once: {what}"
    for one in _of(outcome, "got"):
        if one.value != f"did {one.what}":
            yield f"W4 a result belongs to its call: {one.what} got {one.value!r}"
    seen = defaultdict(set)
    for one in _of(outcome, "saw"):
        seen[one.what].add(repr(one.value))
        if len(seen[one.what]) > 1:
            yield f"W4 each run sees the same: {one.what}"
    done = [one.what for one in _of(outcome, "effect")]
    for index, what in enumerate(done):
        if what.startswith("check ") and what.replace("check", "charge") in done[:index]:
            yield f"W4 a patch leaves the past alone: {what}"


def _attempts(program: Program, outcome: Outcome) -> Iterator[str]:
    for (what, _), count in Counter(one[2:] for one in _of(outcome, "attempt")).items():
        if count > program.attempts.get(what, MAX_RETRIES + 1):
            yield f"W5 no step has more attempts than allowed: {what} has {count}"
    reasons = "Declined", "has timed out"
    if outcome.state == "DEAD" and not any(one in outcome.result for one in reasons):
        yield f"W5 only its own error kills an order: {outcome.result.splitlines()[0]}"
