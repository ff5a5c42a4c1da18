"""The loads of `bench.speed`, its accounting of tasks, and its lines in RESULTS.md."""

from __future__ import annotations

from collections import Counter
from statistics import median
from types import SimpleNamespace
from typing import Any

import pytest

from bench.report import speed
from bench.report.markdown import Row
from bench.report.page import page
from bench.speed.ledger import Ledger
from bench.speed.shapes import CLAIM_COUNT, SHAPES, Traffic

OLD = "taskq at abc"
STATES = {"ready": 800, "leased": 0, "completed": 150, "dead": 0}
TOTALS = {"submitted": 1_000, "completed": 200, "removed": 50}


def stats(states: dict[str, int], totals: dict[str, int]) -> Any:
    return SimpleNamespace(states=STATES | states, totals=TOTALS | totals, node_id="node1", term=2)


def summary(**figures: list[float]) -> Row:
    runs = [dict(zip(figures, run, strict=True)) for run in zip(*figures.values(), strict=True)]
    return {"runs": runs, **{name: median(values) for name, values in figures.items()}}


def large(rate: float, written: float) -> Row:
    return summary(
        rate=[rate], written=[written], written_1=[1], written_2=[written], written_3=[1]
    )


# For each part: its figures, a text of its line, and whether each of its goals is met.
CASES = {
    "aged": (
        {
            "taskq": summary(rate=[300]),
            OLD: summary(rate=[200]),
            "taskq, fresh": summary(rate=[900]),
            f"{OLD}, fresh": summary(rate=[800]),
            "NATS, synced": summary(rate=[100]),
            "RabbitMQ": summary(rate=[301]),
        },
        "300/s; 900/s when fresh",
        [True, False],
    ),
    "batches-10k": (
        {"taskq": large(150, 2.3), OLD: large(100, 2)},
        "150/s; 1.00, 2.30 and 1.00 bytes",
        [True, False],
    ),
    "many-queues": (
        {
            "taskq": summary(rate=[13, 13, 1], longest_submit_ms=[10, 251, 10]),
            OLD: summary(rate=[10, 10, 10], longest_submit_ms=[10, 10, 10]),
        },
        "13/s; the slowest submit 251 ms",
        [True, False],
    ),
    "asks": (
        {
            "taskq": summary(first_ms=[10], last_ms=[13]),
            OLD: summary(first_ms=[10], last_ms=[10]),
            "Temporal": summary(first_ms=[5], last_ms=[14]),
        },
        "the first 20 10.0 ms, the last 20 13.0 ms",
        [False, True],
    ),
    "loop": ({"taskq": summary(rate=[119]), OLD: summary(rate=[100])}, "119 tasks/s", [False]),
    "imports": (
        {
            "taskq": summary(import_ms=[50], help_ms=[51]),
            OLD: summary(import_ms=[100], help_ms=[100]),
        },
        "51 ms",
        [True, False],
    ),
}


@pytest.mark.parametrize("part", speed.LINES)
def test_a_part_shows_its_figures_and_judges_its_goals(part: str) -> None:
    figures, text, outcomes = CASES[part]
    alone = {
        "part": part,
        "figures": figures,
        "waiting": 80,
        "count": 40,
        "version": "1.2.0",
        "when": "2027-01-01 10:00",
        "load_average": 1,
    }
    compared = {**alone, "against": OLD}
    assert f"| {text} |" in page({"speed": [alone]}, "1.2.0")
    assert f"| {text} ({OLD}: " in page({"speed": [compared]}, "1.2.0")
    assert [is_met for line in speed.LINES[part](compared) for _, is_met in line.goals] == outcomes


@pytest.mark.parametrize("part", SHAPES)
def test_every_queue_gets_as_many_tasks_as_are_claimed_from_it(part: str) -> None:
    traffic = Traffic(SHAPES[part])
    submitted = Counter(task.queue for _ in range(50) for task in traffic.next_batch())
    claimed = Counter(queue for _ in range(50) for queue in traffic.next_claims() * CLAIM_COUNT)
    assert submitted == claimed
    assert len(submitted) == traffic.shape.queue_count


def test_every_system_gets_the_same_mixed_payloads() -> None:
    batch = Traffic(SHAPES["aged"]).next_batch()
    assert batch == Traffic(SHAPES["aged"]).next_batch()
    sizes = Counter(len(task.payload) for task in batch)
    assert sizes == {200: 140, 2_048: 50, 10_240: 9, 102_400: 1}


@pytest.mark.parametrize(
    ("states", "totals"),
    [
        ({"ready": 600}, {}),
        ({"ready": 600, "leased": 190}, {}),
        ({"dead": 1}, {}),
        ({}, {"removed": 49}),
        ({}, {"submitted": 1_200}),
    ],
)
def test_a_difference_is_reported_with_all_states(
    states: dict[str, int], totals: dict[str, int]
) -> None:
    ledger = Ledger(submitted=1_000, completed=200)
    ledger.check(stats({}, {}))
    ledger.check(stats({"ready": 600, "leased": 200}, {}))
    with pytest.raises(RuntimeError, match="1000 submitted, 200 completed") as raised:
        ledger.check(stats(states, totals))
    assert str(STATES | states) in str(raised.value)
    assert str(TOTALS | totals) in str(raised.value)
