"""The page of results is what its files make, and the files are what runs wrote."""

import json
import re
from typing import Any

import pytest

from chaos import record
from chaos.live.nemeses import ALL_NEMESES
from chaos.page import FAMILIES, NOT_RUN, PLOTS, TWO, family, page
from chaos.record import PAGE, RESULTS, append, results, rows


def of_one_version() -> dict[str, str]:
    """The results that count, as if none were left over from the release before."""
    return {
        name: "".join(
            json.dumps({**row, "version": "8.0.0"}) + "\n"
            for row in rows(name)
            if not row.get("fixed")
        )
        for name in results()
    }


def changed(name: str, **fields: Any) -> str:
    """The page, if the last line of results/`name`.jsonl said something else."""
    found = of_one_version()
    *before, last = found[name].splitlines()
    lines = [*before, json.dumps({**json.loads(last), "fixed": False, **fields})]
    return page({**found, name: "\n".join(lines)})


def table(text: str, first_title: str) -> list[list[str]]:
    """Returns the cells of the table whose first column has this title, without its head."""
    block = text.partition(f"\n| {first_title} |")[2].partition("\n\n")[0]
    return [line[2:-2].split(" | ") for line in block.splitlines()[2:]]


def number(cell: str) -> int:
    return int(cell.replace(",", ""))


def test_the_page_of_results_is_up_to_date() -> None:
    assert PAGE.read_text() == page(results()), "chaos/RESULTS.md differs from chaos/results/"


def test_only_the_plots_of_the_newest_soak_are_kept() -> None:
    assert (RESULTS / PLOTS).exists() == bool(rows("soak"))
    for row in rows("soak")[-1:]:
        plots = (RESULTS / PLOTS).read_text()
        assert f"{row['when']} UTC, commit {row['commit']}" in plots
        assert f"{row['acknowledged']:,}" in plots


def test_every_run_of_kills_had_requests_unanswered_at_each_kill() -> None:
    (row,) = rows("kill")
    assert len(row["in_flight"]) == row["rounds"]
    assert min(row["in_flight"]) >= 1


def test_every_fault_has_its_family() -> None:
    assert {family(fault) for fault in ALL_NEMESES} == {*FAMILIES, TWO}
    assert family("a new fault") == "a new fault"


def test_a_lost_task_is_in_the_verdict_and_in_the_row_of_its_fault() -> None:
    strike = {"fault": "pause", "target": "leader", "gap": 99.0, "without": True}
    told = changed("chaos", lost=7, strikes=[strike], rules={"sums": 1}, first_violations=["a|b"])
    assert ": 7 acknowledged tasks were lost" in told
    (row,) = [line for line in told.splitlines() if line.startswith("| node paused")]
    assert "| 7 | 0 | 99.00 s |" in row
    assert "| a/b | not known yet |" in told


def test_a_goal_that_was_missed_is_told() -> None:
    assert "**missed**" not in page(results())
    assert "**missed**" in changed("failover", fault="leader-pause", gaps=[9.0])
    late = {"p50": 1.0, "max": 9.0}
    assert "**missed**" in changed("failover", claim_resumed=late, result_resumed=late)


@pytest.mark.lengthy
def test_the_newest_run_replaces_the_one_before_except_what_broke_a_promise(
    tmp_path: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, text in of_one_version().items():
        (tmp_path / f"{name}.jsonl").write_text(text)
    monkeypatch.setattr(record, "RESULTS", tmp_path)
    monkeypatch.setattr(record, "PAGE", tmp_path / "page.md")
    (row,) = rows("kill")
    append("kill", {**row, "violations": 1, "first_violations": ["lost"], "seed": 2})
    append("kill", {**row, "seed": 3})
    append("kill", {**row, "seed": 4})
    assert [one["seed"] for one in rows("kill")] == [2, 4]
    before = len(rows("chaos"))
    append("chaos", rows("chaos")[0])
    assert len(rows("chaos")) == before + 1
    append("chaos", {**rows("chaos")[0], "version": "9.0.0.dev0"})
    assert len(rows("chaos")) == before + 2
    append("kill", {**row, "version": "9.0.0", "when": "2099-01-01 00:00", "seed": 5})
    assert [run["seed"] for run in rows("kill")] == [2, 5]
    assert "| `kill` | 8.0.0 | 2 | lost | not known yet |" in record.PAGE.read_text()
    append("chaos", {**rows("chaos")[0], "version": "9.0.0"})
    assert [one["version"] for one in rows("chaos")] == ["9.0.0"]


def test_a_run_of_a_development_version_leaves_the_other_figures() -> None:
    told = changed("chaos", version="9.0.0.dev0", when="2099-01-01 00:00")
    assert told.splitlines()[0].endswith(" and 9.0.0.dev0")
    assert told.partition("\n|")[2] == page(of_one_version()).partition("\n|")[2]


def test_runs_of_another_version_do_not_count() -> None:
    told = changed("chaos", version="9.0.0", when="2099-01-01 00:00")
    strikes = len(json.loads(of_one_version()["chaos"].splitlines()[-1])["strikes"])
    assert told.startswith(f"# Results of fault injection: taskq 9.0.0\n\n**{strikes} faults")
    assert f"| `make soak` | {NOT_RUN} |" in told


@pytest.mark.parametrize("name", ["chaos", "soak", "upgrade"])
def test_the_page_shows_what_a_load_has_reached(name: str) -> None:
    counts = {"pages": 9_000_000, "at most once": 8_000_000, "total timeouts": 7_000_000}
    text = changed(name, reached=counts)
    assert re.search(r"9,\d{3},\d{3} pages, .*8,\d{3},\d{3} tasks with `at_most_once`", text)
    assert re.search(r"7,\d{3},\d{3} total timeouts", text)


def test_a_seed_that_broke_a_promise_is_told() -> None:
    told = changed("sim", broken={"17": "P1: a task | is gone\nfor ever"}, cause="a lost vote")
    assert "| 17 | P1: a task / is gone for ever | a lost vote |" in told


@pytest.mark.parametrize(
    "soak", [{}, {"violations": 1, "lost": 3}, {"violations": 1, "fixed": True}]
)
def test_the_totals_add_up(soak: dict[str, Any]) -> None:
    text = changed("soak", **soak)
    campaigns, soaks, total = ([number(cell) for cell in row[1:]] for row in table(text, "source"))
    assert [sum(pair) for pair in zip(campaigns, soaks, strict=True)] == total
    headline = text.splitlines()[2].partition(":")[0]
    assert [number(found) for found in re.findall(r"\d[\d,]*", headline)] == total[1:4]

    *families, all_faults = (number(row[1]) for row in table(text, "fault"))
    assert sum(families) == all_faults == campaigns[1]
    assert f"`make chaos`: {campaigns[0]} rounds" in text

    shown = re.findall(r"`make soak` .* (\d+) faults \| ([\d,]+) tasks", text)
    assert len(shown) == soaks[0]
    assert sum(number(faults) for faults, _ in shown) == soaks[1]
    assert sum(number(tasks) for _, tasks in shown) == soaks[2]


@pytest.mark.parametrize("name", results())
def test_a_failure_is_listed_until_it_is_marked_as_fixed(name: str) -> None:
    failure = {"violations": 1, "cause": "A lost vote. Fixed."}
    for version in "8.0.0", "7.0.0":
        text = changed(name, **failure, version=version, when="2000-01-01 00:00")
        assert "A lost vote" in text
        assert f"in all experiments: {len(table(text, 'experiment'))}." in text
    assert "A lost vote" not in changed(name, **failure, fixed=True)


def test_the_page_names_no_commits() -> None:
    text = page(results())
    assert [
        row["commit"] for name in results() for row in rows(name) if row["commit"] in text
    ] == []
