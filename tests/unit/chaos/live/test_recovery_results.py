"""The verdicts of `failover_behind` and `rejoin`, and their lines on the page of results."""

import json
from pathlib import Path
from typing import Any

import pytest

from chaos.live import failover_behind, rejoin
from chaos.live.failover_behind import Failover
from chaos.page import MIB, page


def page_of(name: str, *rows: dict[str, Any]) -> str:
    return page({name: "\n".join(json.dumps(row) for row in rows)})


def finished_rejoin(values: str) -> rejoin.Run:
    return rejoin.Run(
        rejoin.WORKLOADS[values],
        Path("/nowhere"),
        full_rate=2_000.0,
        achieved_rate=1_500.0,
        state_bytes=300 * MIB,
        largest_log_bytes=200 * MIB,
        begun_snapshots=1,
        installed_snapshots=1,
        catch_up_secs=40.0,
    )


@pytest.mark.parametrize(
    ("failover", "messages"),
    [
        (Failover(2.9, 300_000, was_elected=True), []),
        (Failover(3.1, 300_000, was_elected=True), ["no submit was acknowledged for 3.1 s"]),
        (Failover(0.2, 299_999, was_elected=False), ["the follower was only 299,999 tasks behind"]),
    ],
)
def test_a_failover_needs_the_full_lag_and_a_short_gap(
    failover: Failover, messages: list[str]
) -> None:
    assert failover_behind.missed_goals(failover, 300_000) == messages


@pytest.mark.parametrize("fault", failover_behind.FAULTS)
def test_the_page_shows_the_goal_and_the_lag_of_a_failover(fault: str) -> None:
    failovers = [Failover(0.5, 340_000, was_elected=True), Failover(1.5, 320_000, was_elected=True)]
    run = failover_behind.Run(fault, 300_000, Path("/nowhere"), failovers, load_averages=[1.0])
    text = page_of("failover", failover_behind.summary(run))
    assert "worst 1,500 ms (goal: worst 3,000; met)" in text
    assert "at least 320,000 tasks behind, and was elected 2 times" in text


@pytest.mark.parametrize(
    ("begun", "installed", "passes"), [(1, 1, True), (0, 0, False), (2, 1, False), (2, 2, False)]
)
def test_a_rejoin_passes_only_with_one_snapshot(begun: int, installed: int, passes: bool) -> None:
    run = finished_rejoin("small")
    run.begun_snapshots = begun
    run.installed_snapshots = installed
    assert (rejoin.missed_goals(run) == []) == passes


def test_a_member_that_has_not_caught_up_fails_the_rejoin() -> None:
    run = finished_rejoin("small")
    run.catch_up_secs = None
    assert rejoin.missed_goals(run) == ["the member has not caught up"]
    assert "did not catch up" in page_of("rejoin", rejoin.summary(run))


def test_the_page_has_a_line_for_each_payload_size_of_a_rejoin() -> None:
    rows = [rejoin.summary(finished_rejoin(values)) for values in rejoin.WORKLOADS]
    text = page_of("rejoin", *rows)
    assert "1,600 tasks/s of 100 bytes (80% of the full rate)" in text
    assert "1,600 tasks/s of 3 MiB" in text
    assert "installed: 1; caught up in 40 s, at 1,500 tasks/s; largest log 200 MiB" in text
