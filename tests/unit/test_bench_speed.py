"""The loads of `bench.speed`, its accounting of tasks, and its lines in RESULTS.md."""

from collections import Counter
from statistics import median
from types import SimpleNamespace
from typing import Any
from xml.etree import ElementTree

import pytest

from bench.report import speed
from bench.report.markdown import Row
from bench.report.page import page
from bench.report.plot import plot
from bench.speed.ledger import Ledger
from bench.speed.shapes import BATCHES, CLAIM_COUNT, SHAPES, Traffic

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


def idle(worker_mib: float) -> Row:
    others = {"supervisor_mib": [40.0], "broker_mib": [50.0], "gateway_mib": [70.0]}
    return summary(total_mib=[160 + worker_mib], worker_mib=[worker_mib], **others)


# For each part: its figures, a text of its line, and its ratio to the earlier version.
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
        "300/s (0.33 x the 900/s when fresh)",
        "1.50 x the rate",
    ),
    **dict.fromkeys(
        BATCHES,
        (
            {"taskq": large(150, 2.3), OLD: large(100, 2)},
            "150/s (1.00, 2.30 and 1.00 bytes)",
            "1.50 x the rate",
        ),
    ),
    "many-queues": (
        {
            "taskq": summary(rate=[13, 13, 1], longest_submit_ms=[10, 251, 10]),
            OLD: summary(rate=[10, 10, 10], longest_submit_ms=[10, 10, 10]),
        },
        "13/s (slowest submit: 251 ms)",
        "1.30 x the rate (0.10 to 1.30)",
    ),
    "one-at-a-time": (
        {"taskq": summary(rate=[130], nodes_us=[80]), OLD: summary(rate=[100], nodes_us=[100])},
        "130/s",
        "1.30 x the rate",
    ),
    "catch-up": (
        {"taskq": summary(secs=[10]), OLD: summary(secs=[25])},
        "10.0 s",
        "0.40 x the time",
    ),
    "children": (
        {
            "taskq": summary(
                plain_few_secs=[1], plain_secs=[9], async_few_secs=[2], async_secs=[16]
            ),
            OLD: summary(plain_few_secs=[1], plain_secs=[18], async_few_secs=[2], async_secs=[40]),
        },
        "16.0 s (8.0 x the time of 4)",
        "0.40 x the time",
    ),
    "asks": (
        {
            "taskq": summary(first_ms=[10], last_ms=[13]),
            OLD: summary(first_ms=[10], last_ms=[10]),
            "Temporal": summary(first_ms=[5], last_ms=[14]),
        },
        "13.0 ms (1.30 x the 10.0 ms of the first 20)",
        "1.30 x the time",
    ),
    "loop": ({"taskq": summary(rate=[119]), OLD: summary(rate=[100])}, "119/s", "1.19 x the rate"),
    "imports": (
        {
            "taskq": summary(import_ms=[50], help_ms=[51]),
            OLD: summary(import_ms=[100], help_ms=[100]),
        },
        "51 ms",
        "0.51 x the time",
    ),
    "idle": (
        {"taskq": idle(worker_mib=140), OLD: idle(worker_mib=240)},
        "300 MiB (supervisor 40, broker 50, gateway 70, worker 140)",
        "0.75 x the memory",
    ),
}


def result(part: str, figures: Row) -> Row:
    return {
        "part": part,
        "figures": figures,
        "waiting": 80,
        "count": 40,
        "few_count": 4,
        "crowds": [],
        "version": "1.2.0",
        "when": "2027-01-01 10:00",
        "load_average": 1,
    }


@pytest.mark.parametrize("part", speed.LINES)
def test_a_part_shows_its_figures_and_ratios(part: str, capsys: pytest.CaptureFixture[str]) -> None:
    figures, text, ratio = CASES[part]
    alone = result(part, {name: figures[name] for name in figures if OLD not in name})
    is_on_page = f"| {text} |" in page({"speed": [alone]}, "1.2.0")
    assert is_on_page == (part != "loop")  # The page has that load as `plain`.
    compared = {**result(part, figures), "against": OLD}
    assert OLD not in page({"speed": [compared]}, "1.2.0")
    speed.print_figures(compared)
    printed = capsys.readouterr().out
    assert f"{text}\n  {OLD}: " in printed
    assert ratio in printed


@pytest.mark.parametrize("part", ["aged", *BATCHES, "many-queues", "one-at-a-time", "catch-up"])
def test_memory_is_compared_only_between_versions_of_taskq(part: str) -> None:
    figures = {}
    for name, medians in CASES[part][0].items():
        mib = 100 if OLD in name else 110
        runs = [{**run, "memory_mib": mib} for run in medians["runs"]]
        figures[name] = {**medians, "memory_mib": mib, "runs": runs}
    row = {**result(part, figures), "against": OLD}
    lines = [line for line in speed.LINES[part](row) if "memory" in line.what]
    assert lines
    for line in lines:
        assert line.figure == "110 MiB"
        assert line.earlier[0].ratio.startswith("1.10 x the memory")
        assert not line.rivals


def test_the_slowest_submit_of_all_runs_is_compared() -> None:
    row = {**result("many-queues", CASES["many-queues"][0]), "against": OLD}
    _, slowest = speed.many_queues(row)
    assert slowest.figure == "251 ms"
    assert slowest.earlier[0].ratio == "25.10 x the time (1.00 to 25.10)"


def test_parents_on_few_slots_are_compared() -> None:
    figures = {"taskq": summary(secs=[3]), OLD: summary(secs=[4])}
    crowd = {"parents": 4, "slots": 2, "child_ms": 0, "count": 250, "figures": figures}
    row = {**result("children", CASES["children"][0]), "crowds": [crowd]}
    *_, crowded = speed.children(row)
    assert "4 at a time, in a worker with `--concurrency 2`" in crowded.what
    assert crowded.earlier[0].ratio == "0.75 x the time"


def test_the_plot_the_figures_and_the_ratio_agree() -> None:
    # The median of the rounds' ratios is 1.11, which would contradict the bars.
    figures = {
        "taskq": summary(rate=[100, 200, 300]),
        "RabbitMQ": summary(rate=[90, 400, 250]),
        "taskq, fresh": summary(rate=[900, 900, 900]),
        OLD: summary(rate=[50, 50, 50]),
    }
    results = {"speed": [result("aged", figures)]}
    cells = (
        "| 200/s (0.22 x the 900/s when fresh) | RabbitMQ: 250/s | 0.80 x the rate (0.50 to 1.20) |"
    )
    assert cells in page(results, "1.2.0")
    bars = ElementTree.fromstring(plot(results, "1.2.0")).findall("{*}g/{*}g")
    assert [(name.text, figure.text) for name, _, figure in bars] == [
        ("RabbitMQ", "250"),
        ("taskq", "200"),
        ("taskq, fresh", "900"),
    ]


def test_the_plot_shows_large_tasks_without_and_with_a_backlog() -> None:
    rows = [result(part, CASES[part][0]) for part in BATCHES]
    titles = ElementTree.fromstring(plot({"speed": rows}, "1.2.0")).findall(".//*[@class='title']")
    assert [title.text for title in titles] == [
        "Batches of 10 KiB tasks",
        "Batches of 10 KiB tasks, with a backlog",
    ]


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
