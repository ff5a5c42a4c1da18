"""What is made of runs: which calls failed, and the lines that are kept."""

import json
from pathlib import Path

import pytest

from chaos.history import OK, REFUSED, UNKNOWN, Call, Final, History, Kill
from chaos.live.failover import Run
from chaos.live.failover_record import summary
from chaos.live.faults import FAULTS
from chaos.live.strikes import Strike
from chaos.live.unserved import without_service
from chaos.page import page


def submit(queue: str, outcome: str, code: str = "") -> Call:
    return Call("submit", 1.0, {"queue": queue, "id": "aa"}, 1.1, outcome, code)


CALLS = [
    submit("probe", OK),
    submit("probe", UNKNOWN),
    submit("probe", REFUSED, "NO_LEADER"),
    submit("chaos-a", UNKNOWN),
    submit("chaos-a", REFUSED, "UNAVAILABLE"),
    submit("chaos-a", REFUSED, "NOT_SENT"),
    Call("complete", 1.0, {"token": 1, "id": "aa"}, 1.1, REFUSED, "STALE_TOKEN"),
    Call("claim", 1.0, {"worker": "w"}, 1.1, UNKNOWN),
]


def test_where_nothing_breaks_every_call_has_to_find_service() -> None:
    history = History(CALLS)
    assert without_service(history, planned=True) == [*CALLS[1:6], CALLS[7]]


def test_elsewhere_the_load_may_give_up_early_and_the_probe_may_not() -> None:
    history = History(CALLS)
    assert without_service(history, planned=False) == CALLS[1:3]


@pytest.fixture
def run() -> Run:
    """Two crashes: 110 ms and 30 ms without service, between probes every 10 ms."""
    made = Run(["leader-crash", "leader-crash"], 7, Path("/nowhere"))
    silent = [(10.0, 10.1), (20.0, 20.02)]
    made.acks = [
        place / 100
        for place in range(800, 2300)
        if not any(since < place / 100 < until + 0.005 for since, until in silent)
    ]
    made.strikes = [
        Strike("kill", "leader", ("n1",), 10.0, 1010.0, over=11.2, whole=12.0),
        Strike("kill", "leader", ("n2",), 20.0, 1020.0, over=21.2, whole=23.0),
    ]
    made.elected = [1000.0, 1010.04, 1020.01]
    made.late = [(9.0, 0.5), (10.5, 0.002), (20.5, 0.004)]
    made.load_averages = [1.25, 2.0]
    made.history = History([submit("probe", OK)], [Kill(10.0, "leader-crash", {"submit": 3}, True)])
    made.history.final = Final({}, {}, {"ready": 1}, {"submitted": 1})
    made.failed = CALLS[1:2]
    made.violations = ["sums: 1 is not 2"]
    return made


def test_the_line_of_a_run(run: Run) -> None:
    row = summary(run)
    assert row["gaps"] == [pytest.approx(0.11), pytest.approx(0.03)]
    assert row["gap"] == {"p50": 0.07, "p99": 0.11, "max": 0.11}
    assert row["calm"]["max"] == pytest.approx(0.01)
    assert row["elected"] == {"p50": 0.025, "p99": 0.04, "max": 0.04}
    assert row["found"]["max"] == pytest.approx(0.07), "from 10.04 to the first probe at 10.11"
    assert row["late"]["max"] == 0.004, "in the times of the gaps only"
    assert row["whole"] == {"p50": 2.5, "p99": 3.0, "max": 3.0}
    assert (row["failed"], row["violations"], row["in_flight"]) == (1, 1, [3])


def test_waiting_calls_are_timed_from_the_election(run: Run) -> None:
    run.claimed = [9.9, 11.04, 19.9, 20.51]
    run.read = [9.95, 12.04, 19.95, 21.01]
    row = summary(run)
    assert row["claim_resumed"] == {"p50": 0.75, "p99": 1.0, "max": 1.0}
    assert row["result_resumed"] == {"p50": 1.5, "p99": 2.0, "max": 2.0}


@pytest.mark.parametrize("fault", ["leader-below-its-disk-reserve", "silent-path-to-the-leader"])
def test_the_page_shows_whether_service_resumed_within_three_seconds(run: Run, fault: str) -> None:
    run.plan = [fault]
    row = summary(run)
    assert fault in FAULTS
    assert "(goal: worst 3,000; met)" in page({"failover": json.dumps(row)})
    row["gaps"].append(3.1)
    assert "(goal: worst 3,000; **missed**)" in page({"failover": json.dumps(row)})


def test_a_run_without_elections(run: Run) -> None:
    run.elected = [1000.0]
    assert (summary(run)["elected"], summary(run)["found"]) == ({}, {})
