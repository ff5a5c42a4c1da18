"""Measures completions against offered load, and the recovery from a burst.

Three nodes hold a backlog, and their retention is full. The limit on waiting tasks is out of reach,
so no refusal protects them. The *capacity* is the rate at which tasks are completed while each is
replaced by a new one. Producers then offer several multiples of that rate, in turns. Before each
turn, the backlog is brought back to its size.

In the burst, producers offer four times the capacity, and afterwards half of it. The rate with a
short queue is measured before the burst, and again from the moment at which its backlog is gone.

At the end, the cluster has *room*: the backlog is back, but tasks take so long that the workers
complete only a third of the capacity. Producers offer as much, to the workers' queue and then to
another. The cluster should accept all of it.
"""

import sys
import time
from collections.abc import Callable
from statistics import median
from typing import Any, NamedTuple

import click

from bench.harness.broker import Cluster
from bench.overload.clients import PACED_CLAIM_COUNT, Board, Shape, running
from bench.report.overload import RECOVERED_SHARE, RECOVERY_GOAL_SECS, is_missed, share_of_best
from bench.report.record import finish
from taskq import Client

FACTORS = (0.5, 1.0, 1.5, 2.0, 3.0, 4.0)
ROOM_FACTOR = 1 / 3
WARM_UP_SECS = 2.0
BURST_SECS = 20.0
SHORT_QUEUE_COUNT = 2_000
WAIT_SECS_MAX = 300.0
SETTINGS = {
    "broker.max_batch_claim": PACED_CLAIM_COUNT,
    "broker.queue_depth_threshold": 10_000_000,
    "persistence.retention_max_bytes": "32MiB",
}


class Turn(NamedTuple):
    """The rates of one turn, per second, and its slowest heartbeat."""

    completed: float
    accepted: float
    heartbeat_secs: float


def _wait_until(condition: Callable[[], bool], what: str) -> None:
    deadline = time.monotonic() + WAIT_SECS_MAX
    while not condition():
        if time.monotonic() > deadline:
            raise click.ClickException(f"{what} has not happened in {WAIT_SECS_MAX:.0f} s")
        time.sleep(0.05)


def _keep_waiting(board: Board, count: int) -> None:
    """Keeps `count` tasks waiting, and returns when about that many do."""
    board.waiting_goal.value = count
    board.rate.value = 0.0
    tolerance = max(count // 50, SHORT_QUEUE_COUNT)
    _wait_until(lambda: abs(board.waiting - count) <= tolerance, f"a backlog of {count:,} tasks")


def _offer(board: Board, rate: float) -> None:
    board.waiting_goal.value = 0
    board.rate.value = rate


def _measure(board: Board, secs: float) -> Turn:
    board.heartbeat_secs_max.value = 0.0
    began = time.monotonic()
    completed_before = board.completed.value
    accepted_before = board.accepted
    time.sleep(secs)
    elapsed_secs = time.monotonic() - began
    return Turn(
        completed=(board.completed.value - completed_before) / elapsed_secs,
        accepted=(board.accepted - accepted_before) / elapsed_secs,
        heartbeat_secs=board.heartbeat_secs_max.value,
    )


def _turn(board: Board, backlog: int, rate: float, secs: float) -> Turn:
    """Measures an offered rate, or the capacity if `rate` is 0."""
    _keep_waiting(board, backlog)
    if rate:
        _offer(board, rate)
    time.sleep(WARM_UP_SECS)
    turn = _measure(board, secs)
    offered = f"{rate:,.0f}/s" if rate else "as completed"
    print(
        f"offered {offered:>12}: {turn.accepted:7,.0f}/s accepted, {turn.completed:7,.0f}/s"
        f" completed, slowest heartbeat {turn.heartbeat_secs:.2f} s",
        file=sys.stderr,
    )
    return turn


def _point(factor: float, turns: list[Turn]) -> dict[str, float]:
    return {
        "factor": factor,
        "completed": round(median(turn.completed for turn in turns)),
        "accepted": round(median(turn.accepted for turn in turns)),
        "heartbeat_secs": round(max(turn.heartbeat_secs for turn in turns), 2),
    }


def _burst(board: Board, capacity: float, secs: float) -> dict[str, Any]:
    """Returns the rates around a burst. `recovery_secs` is None if the rate is not back in time."""
    before = median(_turn(board, SHORT_QUEUE_COUNT, 0.0, secs).completed for _ in range(3))
    _offer(board, max(FACTORS) * capacity)
    time.sleep(BURST_SECS)
    backlog = board.waiting
    _offer(board, min(FACTORS) * capacity)
    ended_at = time.monotonic()
    _wait_until(lambda: board.waiting <= SHORT_QUEUE_COUNT, "the end of the burst's backlog")
    drained_at = time.monotonic()
    _keep_waiting(board, SHORT_QUEUE_COUNT)
    while True:
        after = _measure(board, secs).completed
        recovery_secs = time.monotonic() - drained_at
        is_back = after >= RECOVERED_SHARE * before
        if is_back or recovery_secs + secs > RECOVERY_GOAL_SECS:
            break
    return {
        "before": round(before),
        "backlog": backlog,
        "drain_secs": round(drained_at - ended_at, 1),
        "after": round(after),
        "recovery_secs": round(recovery_secs, 1) if is_back else None,
    }


def _room(board: Board, backlog: int, capacity: float, secs: float) -> dict[str, int]:
    """Returns the rates with workers that their tasks limit. It leaves tasks in the other queue."""
    rate = ROOM_FACTOR * capacity
    board.paced_rate.value = rate
    same = _turn(board, backlog, rate, secs)
    board.is_other_queue.value = True
    other = _turn(board, backlog, rate, secs)
    return {
        "offered": round(rate),
        "completed": round(min(same.completed, other.completed)),
        "accepted_same": round(same.accepted),
        "accepted_other": round(other.accepted),
    }


@click.command(help=__doc__)
@click.option("--backlog", default=200_000, show_default=True, help="Tasks that wait.")
@click.option("--batch", default=100, show_default=True, help="Tasks in each request.")
@click.option("--size", default=100, show_default=True, help="Bytes of each payload.")
@click.option("--secs", default=6.0, show_default=True, help="The length of a turn.")
@click.option("--rounds", default=3, show_default=True, help="Turns for each offered load.")
@click.option("--keep/--no-keep", default=True, help="Save the result.")
def main(*, backlog: int, batch: int, size: int, secs: float, rounds: int, keep: bool) -> None:
    """Runs the benchmark. The exit code is 1 if a goal is missed."""
    with Cluster(3, SETTINGS) as cluster, running(cluster.url, Shape(batch, size)) as board:
        _keep_waiting(board, backlog)
        _wait_until(lambda: board.completed.value > backlog, "a turnover of the backlog")
        capacity = median(_turn(board, backlog, 0.0, secs).completed for _ in range(rounds))
        turns: dict[float, list[Turn]] = {factor: [] for factor in FACTORS}
        for _ in range(rounds):
            for factor in FACTORS:
                turns[factor].append(_turn(board, backlog, factor * capacity, secs))
        burst = _burst(board, capacity, secs)
        room = _room(board, backlog, capacity, secs)
        with Client(cluster.url) as client:
            expired_count = client.stats().totals["lease_expiries"]
    figures = {
        "backlog": backlog,
        "batch": batch,
        "size": size,
        "capacity": round(capacity),
        "points": [_point(factor, turns[factor]) for factor in FACTORS],
        "burst": burst,
        "room": room,
        "leases_expired": expired_count,
    }
    print(f"at the highest load: {share_of_best(figures):.2f} of the best", file=sys.stderr)
    finish("overload", figures, keep=keep)
    sys.exit(is_missed(figures))


if __name__ == "__main__":
    main()
