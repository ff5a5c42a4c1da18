"""The pages of measurements say what the results of the present version say, and nothing else."""

import json
import re
import subprocess
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import pytest
import yaml
from click.testing import CliRunner

from bench.report import __main__ as everything
from bench.report import record
from bench.report.markdown import Row
from bench.report.page import PLOT, page
from bench.report.parts import PARTS
from bench.report.plot import plot
from bench.sizing.tables import with_tables
from bench.stalls import questions
from chaos import stamp
from taskq.machine.machine import QUESTIONS

SIZING = (record.ROOT / "docs/operations/sizing.md").read_text("utf-8")
LISTING = {
    "when": "2027-01-01 10:00",
    "version": "1.2.0",
    "commit": "abc1234",
    "build": "compiled",
    "machine": "2 cores",
    "load_average": 1.0,
    "kept": 1_000,
    "listing": {"by queue": [12, 1]},
}


def load(name: str, rate: int) -> Row:
    return {**LISTING, "load": name, "rate": rate, "p50_ms": None}


@pytest.fixture
def results(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty folder of results, for the version of `LISTING`."""
    monkeypatch.setattr(record, "RESULTS", tmp_path)
    monkeypatch.setattr(record, "PAGE", tmp_path / "page.md")
    monkeypatch.setattr(stamp, "version", lambda: "1.2.0")
    return tmp_path


def test_the_page_is_made_from_the_results() -> None:
    text = record.PAGE.read_text("utf-8")
    assert text == page(record.results(), stamp.version()), "out of date: make docs"
    assert record.PAGE.with_name(PLOT).read_text("utf-8") == plot(record.results(), stamp.version())


def test_the_plot_shows_the_best_rivals_to_scale_also_if_they_win() -> None:
    times = {"taskq": 4, "slowest": 3, "A & B": 1, "second": 2}
    submits = {"1": {name: {"p50_ms": ms} for name, ms in times.items()}}
    results = {"peers": [{**LISTING, "part": "submits", "submits": submits}]}
    bars = ElementTree.fromstring(plot(results, "1.2.0")).findall("{*}g/{*}g")
    assert [(name.text, bar.get("width"), figure.text) for name, bar, figure in bars] == [
        ("A & B", "37.5", "1.00 ms"),
        ("second", "75.0", "2.00 ms"),
        ("taskq", "150.0", "4.00 ms"),
    ]
    assert "taskq" not in plot(results, "1.3.0")


@pytest.mark.parametrize(("version", "is_shown"), [("1.2.0", 1), ("1.2.0.dev0", 1), ("1.1.0", 0)])
def test_only_results_of_the_version_are_shown(version: str, is_shown: int) -> None:
    text = page({"listing": [{**LISTING, "version": version}]}, "1.2.0")
    shown, _, missing = text.partition("Not measured on this version")
    assert shown.startswith("# Benchmarks of taskq 1.2.0\n")
    assert shown.count("| 12 ms |") == shown.count(f"version {version} (commit abc1234") == is_shown
    assert ("`listing`" in missing) != is_shown


def test_a_development_version_shows_a_figure_until_it_is_measured_again() -> None:
    released = {"listing": [LISTING]}
    kept = page(released, "1.3.0.dev0")
    assert kept == page(released, "1.2.0")
    newer = {**load("batches of 100", 222), "version": "1.3.0.dev0", "when": "2027-02-01 10:00"}
    text = page({**released, "results": [newer]}, "1.3.0.dev0")
    assert text.startswith("# Benchmarks of taskq 1.2.0 and 1.3.0.dev0\n")
    assert "| 12 ms | listing |" in text
    assert "Only these parts were measured on 1.3.0.dev0: `loads`." in text
    assert "batches of 100 | 222 tasks/s | loads |" in text


def test_every_load_of_make_bench_is_shown() -> None:
    loads = [load("batches of 100", 30), {**load("3 nodes: one submit", 11), "p50_ms": 1.5}]
    text = page({"results": loads}, "1.2.0")
    assert "on a single node: batches of 100 | 30 tasks/s |" in text
    assert "on 3 nodes: one submit | 11 tasks/s, p50 1.50 ms |" in text


def test_a_result_replaces_the_one_of_the_same_load(results: Path) -> None:
    record.save("results", load("batches of 100", 111), load("another", 5))
    record.save("results", load("batches of 100", 222))
    assert [row["rate"] for row in record.results()["results"]] == [222, 5]
    assert "222 tasks/s" in (results / "page.md").read_text("utf-8")


@pytest.mark.usefixtures("results")
def test_a_result_has_its_version_and_commit(capsys: pytest.CaptureFixture[str]) -> None:
    record.finish("listing", {"kept": 1}, keep=False)
    assert {"version", "commit", "build", "kept"} <= json.loads(capsys.readouterr().out).keys()
    assert record.results() == {}


@pytest.mark.usefixtures("results")
def test_a_second_run_continues_with_what_has_no_result(monkeypatch: pytest.MonkeyPatch) -> None:
    started: list[str] = []
    changed = ""

    def run(command: list[str], **_: Any) -> None:
        started.append(command[2])
        if command[2] == "bench.listing":
            record.save("listing", {**LISTING, "kept": len(started)})

    def measure(*words: str) -> str:
        return CliRunner().invoke(everything.main, ["listing", "backup", *words]).output

    monkeypatch.setattr(subprocess, "run", run)
    monkeypatch.setattr(stamp, "git", lambda *_: changed)
    monkeypatch.setattr(everything, "BUILD", everything.BUILD._replace(is_compiled=True))
    assert "no result of backup;" in measure()
    measure()
    assert started == ["bench.listing", "bench.backup", "bench.backup"]
    measure("--again")
    changed = "taskq/limits.py"
    measure()
    assert started.count("bench.listing") == 3


def test_the_method_names_every_part() -> None:
    method = record.PAGE.with_name("README.md").read_text("utf-8")
    names = (part.name for part in PARTS)
    assert [
        n for n in names if f"`{n}`" not in method and f"`{n.split('-')[0]}-...`" not in method
    ] == []


def test_the_benchmark_of_stalls_asks_every_question_that_needs_no_lease() -> None:
    wanted = {question for question in QUESTIONS if "token" not in question._fields}
    assert set(map(type, questions(bytes(16)))) == wanted


def test_the_tables_of_sizing_are_made_from_the_results() -> None:
    (row,) = record.results()["sizing"]
    assert with_tables(SIZING, row) == SIZING


def test_the_example_of_sizing_rounds_the_results_up() -> None:
    (row,) = record.results()["sizing"]
    loads = row["loads"]["1024"]
    assert "3.5 ms of the leader's time and 1.5 KiB for each task" in SIZING
    assert loads["single"]["leader_us"] <= 3_500
    assert max(loads[name]["counted_size"] for name in ("waiting", "single")) <= 1_536


def test_sizing_states_the_defaults_of_nodes_and_chart() -> None:
    settings = (record.ROOT / "docs/reference/configuration.md").read_text("utf-8")
    stated = re.findall(r"\| `\w+\.\w+` \| `\w+` \|", SIZING)
    assert len(stated) == 4
    assert [one for one in stated if one not in settings] == []
    chart = yaml.safe_load((record.ROOT / "deploy/k8s/chart/values.yaml").read_text("utf-8"))
    node, worker = chart["resources"], chart["workerDefaults"]["resources"]
    for words in (
        f"the chart's volume of {chart['persistence']['size'].replace('Gi', ' GiB')}",
        f"the chart's default is `{node['requests']['cpu']}`",
        f"request of `{node['requests']['memory']}` and limit of `{node['limits']['memory']}`",
        f"`{worker['requests']['memory']}` for a worker",
        f"limits it to `{worker['limits']['memory']}`",
    ):
        assert words in SIZING
