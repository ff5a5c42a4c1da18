"""The page of measurements says what the files of measurements say, and nothing else."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from bench.report import record
from bench.report.page import page
from bench.report.record import PAGE, measurements, save


def test_page_is_made_from_the_results() -> None:
    assert PAGE.read_text() == page(measurements()), "measure anew, do not edit"


@pytest.mark.parametrize(
    ("name", "figure"),
    [
        ("results", '"rate": '),
        ("backlog", '"claims_ratio": '),
        ("backup", '"file_size": '),
        ("listing", '"kept": '),
        ("rest", '"idle_ratio": '),
        ("workers", '"rate": '),
        ("where", '"producers and workers": '),
    ],
)
def test_page_changes_with_the_results(name: str, figure: str) -> None:
    found = measurements()
    assert page({**found, name: found[name].replace(figure, f"{figure}9")}) != page(found)


def test_a_goal_that_was_missed_is_told_at_the_top() -> None:
    found = measurements()
    slow = found["backlog"].replace('"restart_secs": ', '"restart_secs": 9')
    assert "goals missed**" in page({**found, "backlog": slow}).splitlines()[2]


def test_a_measurement_replaces_the_one_before(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, text in measurements().items():
        (tmp_path / f"{name}.jsonl").write_text(text)
    monkeypatch.setattr(record, "RESULTS", tmp_path)
    monkeypatch.setattr(record, "PAGE", tmp_path / "page.md")
    before = measurements()["results"].splitlines()
    row = {**json.loads(before[0]), "rate": 123_456}
    save("results", row, {**row, "load": "a new one"})
    assert len(measurements()["results"].splitlines()) == len(before) + 1
    assert (tmp_path / "page.md").read_text().count("123,456") == 2
