"""Checks a recorded history and the cluster's final state against `docs/reference/promises.md`.

Each rule is a pure function that takes an `Evidence`, and yields one sentence per violation. A call
with an unknown outcome may or may not have taken effect. Two calls are only considered ordered if
one ended before the other began.

Cluster time never runs faster than the history's clock, which gives bounds for leases and delays.
If an experiment distorts the nodes' clocks, `Evidence` must be told by how much.

`README.md` lists the rules. `python -m chaos.checkers FILE` checks a saved history.
"""

from collections.abc import Callable, Iterator

from chaos.checkers.account import (
    acknowledged_submits,
    nothing_hangs,
    one_task_per_id,
    payloads,
    ready_is_given_out,
    refused_submits,
    sums,
)
from chaos.checkers.clocks import ROUNDING_SECS
from chaos.checkers.due import never_early
from chaos.checkers.evidence import FINAL, Evidence
from chaos.checkers.leases import leases_end_late, stale_tokens, tokens_grow
from chaos.checkers.linear import linearizable
from chaos.checkers.order import in_order
from chaos.checkers.outcomes import (
    one_completion,
    outcomes_stay,
    reads_see_submits,
    refused_outcomes,
)
from chaos.checkers.reclaim import leases_end_in_time
from chaos.checkers.repeats import repeated_claim
from chaos.checkers.service import service_returns
from chaos.checkers.tokens import leases_are_told
from chaos.history import History

__all__ = ["CHECKERS", "FINAL", "ROUNDING_SECS", "Evidence", "repeated_claim", "violations"]

CHECKERS: tuple[Callable[[Evidence], Iterator[str]], ...] = (
    *(acknowledged_submits, refused_submits, one_task_per_id, sums, nothing_hangs, payloads),
    ready_is_given_out,
    *(one_completion, outcomes_stay, reads_see_submits, refused_outcomes),
    *(stale_tokens, leases_end_late, leases_end_in_time, tokens_grow, leases_are_told),
    *(never_early, in_order, linearizable, service_returns),
)


def violations(
    history: History,
    *,
    clock_rate: tuple[float, float] = (1.0, 1.0),
    clock_jump_secs: float = 0.0,
) -> list[str]:
    """Every broken promise, each with the name of its checker. The other arguments: see
    `Evidence`."""
    evidence = Evidence(history, clock_rate=clock_rate, clock_jump_secs=clock_jump_secs)
    return [f"{check.__name__}: {line}" for check in CHECKERS for line in check(evidence)]
