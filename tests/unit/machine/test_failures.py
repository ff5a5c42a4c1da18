"""What failed: what the scripts cannot say, which is how much one answer looks at."""

from __future__ import annotations

import pytest

from taskq import commands
from taskq.limits import FAILURE_SCAN_MAX
from taskq.machine.machine import Machine
from taskq.text.error_text import split_error
from tests.unit.machine.test_bounds import WORKER, CountingView, apply, fill


@pytest.mark.parametrize(
    ("line", "kind", "message"),
    [
        ("ValueError: no order 17", "ValueError", "no order #"),
        (
            "requests.exceptions.Timeout: 10.0.0.1:80, 3.5 s",
            "requests.exceptions.Timeout",
            "#, # s",
        ),
        ("KeyError: 'a'", "KeyError", "'a'"),
        ("KeyboardInterrupt", "KeyboardInterrupt", ""),
        ("timeout", "", "timeout"),
        ("worker lost: twice", "", "worker lost: twice"),
        ("E: <obj at 0x7f3A9c> 019c8f3e-52a4-7cc1-a1b3-6f0d2c9be875", "E", "<obj at #> #"),
        ("E: commit 3f17f6a9 of deadbeef facade", "E", "commit # of deadbeef facade"),
        ("E: " + "x" * 1_000, "E", "x" * 200),
        ("", "", ""),
    ],
)
def test_what_varies_splits_no_group(line: str, kind: str, message: str) -> None:
    assert split_error(line) == (kind, message)


@pytest.mark.parametrize("level", [1, 2])
def test_an_answer_looks_at_so_many_and_the_next_goes_on(level: int) -> None:
    count = 2 * FAILURE_SCAN_MAX + 500
    view = CountingView()
    machine = Machine(view)
    if level > 1:
        apply(machine, commands.RaiseLevel(level))
    apply(machine, commands.Configure({"max_batch_claim": 1_000}))
    fill(machine, count, name="f", max_retries=0)
    failed = 0
    for number in range(1, 4):
        claim = commands.ClaimTask(WORKER, number, number, ["q"], 1_000)
        (claimed,) = apply(machine, claim, elapsed=number)
        for task in claimed.tasks:
            failed += 1
            error = f"ValueError: {failed}"
            result = commands.TaskResult(task.task_id, task.token, False, None, error)
            apply(machine, result, elapsed=number)
    assert failed == count
    after, dead, pages = None, 0, 0
    while pages == 0 or after is not None:
        view.calls.clear()
        page = machine.ask(commands.ListFailures(after=after))
        # Each task: its place, its head, its last attempt, and at the end a few of the next.
        assert view.calls["scanned"] <= FAILURE_SCAN_MAX + 256
        assert view.calls["get"] <= 2 * FAILURE_SCAN_MAX + 256
        assert page.seen <= FAILURE_SCAN_MAX
        for group in page.groups:
            assert group[:3] == ("f", "ValueError", "#")
            dead += group.dead
        after, pages = page.after, pages + 1
    assert dead == count
    assert pages <= 3 + 3 + 1
