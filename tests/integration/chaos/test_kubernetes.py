"""The parts of `make kubernetes` that need no Kubernetes: what it measures, reports and refuses."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import psutil
import pytest
from click.testing import CliRunner

from chaos.kubernetes import lab
from chaos.kubernetes.__main__ import UNAVAILABLE, main, series_of
from chaos.kubernetes.exercises import record
from chaos.kubernetes.exercises.catalog import EXERCISES
from chaos.kubernetes.exercises.watch import Watch
from chaos.live.verdict import Verdict

ROW = {
    "exercise": "drains",
    "form": "helm",
    "version": "1.0",
    "commit": "abc",
    "when": "2026-01-01 10:00",
    "machine": "2 cores",
    "kubernetes": "1.34.3",
    "load_average": 2.0,
    "took": 61.2,
    "gap": 0.124,
    "ready": [2.0, 3.5],
    "service": None,
    "tasks": 4321,
    "false_alarms": {"no leader": 2},
}
EMPTY_PAGE = f"{record.BEGIN}\n{record.END}\n"


def test_the_page_has_the_table_of_the_results():
    page = record.PAGE.read_text("utf-8")
    assert record.with_table(page, record.rows()) == page, "run make docs"


@pytest.mark.parametrize(
    ("more", "end", "passed"),
    [
        (Verdict().columns(), "| 61 | 0.12 | 3.5 |  | 2 | 4,321 | 0 | 0 | 0 |", True),
        (Verdict(["acknowledged_submits: a", "sums: b"]).columns(), "| 1 | 0 | 1 |", False),
        ({}, "| 4,321 |  |  | not checked |", False),
        ({"error": "no leader"}, "|  |  | not completed |", False),
    ],
)
def test_only_an_exercise_that_was_checked_passes(more, end, passed):
    row = {**ROW, **more}
    header, _, line = record.with_table(EMPTY_PAGE, [row]).splitlines()[4:7]
    assert line.endswith(end)
    assert line.count("|") == header.count("|")
    assert record.passed(row) == passed


def test_a_new_result_replaces_only_that_of_its_exercise_and_form(tmp_path, monkeypatch):
    for name, text in (("RESULTS", ""), ("PAGE", EMPTY_PAGE)):
        (tmp_path / name).write_text(text)
        monkeypatch.setattr(record, name, tmp_path / name)
    record.keep([ROW, {**ROW, "form": "kustomize"}])
    record.keep([{**ROW, "gap": 9.0}])
    assert [(row["form"], row["gap"]) for row in record.rows()] == [
        ("helm", 9.0),
        ("kustomize", 0.124),
    ]
    assert "| 9.00 |" in record.PAGE.read_text()


def test_the_exercises_after_a_failure_get_a_new_installation():
    begun = []

    def run(exercises):
        begun.append([one.name for one in exercises])
        return [{}] * min(2, len(exercises))  # the second one fails

    names = ["rolling-restart", "drains", "restore", "upgrade"]
    list(series_of([EXERCISES[name] for name in names], run))
    assert begun == [names[:3], ["restore"], ["upgrade"]]


def event(kind: str, *, ready: bool, **metadata: str) -> str:
    status = {
        "conditions": [{"type": "Ready", "status": str(ready)}],
        "containerStatuses": [{"name": "taskq", "containerID": "c", "restartCount": 0}],
    }
    pod = {"metadata": {"name": "taskq-0", "uid": "u", **metadata}, "spec": {"nodeName": "m1"}}
    return json.dumps({"type": kind, "object": {**pod, "status": status}}) + "\n"


@pytest.mark.skipif(sys.platform != "linux", reason="it uses GNU stat")
def test_the_alarms_of_a_deleted_pod_are_counted_once(tmp_path, monkeypatch):
    monkeypatch.setattr(lab, "STATE", tmp_path)
    log = tmp_path / "run/m1/log/pods/shop_taskq-0_u/taskq/0.log"
    log.parent.mkdir(parents=True)
    with ExitStack() as files, log.open("w", buffering=1) as node:
        watch = Watch("shop", files)
        watch.follow([event("ADDED", ready=False), event("MODIFIED", ready=True)])
        assert watch.pods["taskq-0"].ready
        watch.follow([event("MODIFIED", ready=True, deletionTimestamp="now")])
        assert not watch.pods["taskq-0"].ready
        for level in ("info", "warning", "error"):
            print("TIME stderr F", json.dumps({"level": level, "message": level}), file=node)
        print("TIME stderr F Traceback (most recent call last):", file=node)
        log.unlink()
        watch.follow([event("DELETED", ready=False)])
        assert watch.pods == {}
        assert watch.alarms() == {"warning": 1, "error": 1, "a traceback": 1}
        assert watch.alarms() == {}


def test_a_command_that_is_given_up_ends_with_its_children():
    with lab.process(["sh", "-c", "sleep 600 & echo $!; wait"], stdout=subprocess.PIPE) as shell:
        child = psutil.Process(int(shell.stdout.readline()))

    def ended() -> bool:
        try:
            return child.status() == psutil.STATUS_ZOMBIE
        except psutil.NoSuchProcess:
            return True

    assert lab.until(ended, "the child ends", 30)


@pytest.mark.skipif(sys.platform != "linux", reason="the script is for Linux")
def test_a_machine_that_cannot_run_it_says_why(tmp_path: Path, monkeypatch):
    (tmp_path / "id").write_text("#!/bin/sh\necho 1000\n")
    (tmp_path / "id").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    result = CliRunner().invoke(main, ["--exercise", "rolling-restart"])
    assert result.exit_code == UNAVAILABLE
    assert "cannot run Kubernetes: it needs root" in result.output


def test_an_exercise_that_needs_more_machines_is_refused(monkeypatch):
    monkeypatch.setattr(lab, "unavailable", lambda: "")
    monkeypatch.setattr(lab, "is_up", lambda: False)
    result = CliRunner().invoke(main, ["--exercise", "drains", "--machines", "1"])
    assert result.exit_code == 2
    assert "drains needs 3 machines, not 1" in result.output
