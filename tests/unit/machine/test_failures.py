"""What failed: how errors are read, and how much one answer looks at."""

import pytest

from taskq import commands
from taskq.client.views import added_up
from taskq.limits import FAILURE_SCAN_MAX
from taskq.machine.machine import Machine
from taskq.messages.search import CountTasks
from taskq.text.error_text import cause_of, split_error
from tests.unit.machine.actions.desk import Desk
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


@pytest.mark.lengthy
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


STACK = "TypeError: {}\n    at resize (file:///srv/w.js:12:11)\n    at async file:///srv/w.js:40:9"
TRACEBACK = """Traceback (most recent call last):
  File "/srv/shop.py", line 3, in mail
    send(to)
  File "/venv/site-packages/smtp.py", line 9, in send
    raise Refused(to)
smtp.Refused: {}
"""


@pytest.mark.parametrize(
    ("error", "kind", "place"),
    [
        (
            "E: no (a.py, line 1, in x) (shop (2).py, line 3, in f)",
            "E",
            "shop (2).py, line 3, in f",
        ),
        ("AssertionError (shop.py, line 3, in f)", "AssertionError", "shop.py, line 3, in f"),
        ("f.<locals>.Full: no (shop.py, line 3, in f)", "f.<locals>.Full", "shop.py, line 3, in f"),
        ("E: " + "x" * 600 + " (shop.py, line 3, in f)", "E", "shop.py, line 3, in f"),
        (f"E: {STACK}\nE: node failed (shop.py, line 3, in f)", "E", "shop.py, line 3, in f"),
        (TRACEBACK.format("two\nlines: here"), "smtp.Refused", "shop.py, line 3, in mail"),
        (TRACEBACK.format(STACK).replace("\n", "\r\n"), "smtp.Refused", "shop.py, line 3, in mail"),
        (STACK.format("closed\n  at 12:30"), "TypeError", "w.js, line 12, in resize"),
        (STACK.format("x" * 900).replace("\n", "\r\n"), "TypeError", "w.js, line 12, in resize"),
        (
            "Error\n    at C:\\apps (x86)\\w.js:1:2 {\n  code: 1\n}",
            "Error",
            "w.js, line 1, in <anonymous>",
        ),
        (
            "Error [ERR_X]: no\n    at JSON.parse (<anonymous>)\n    at open (node:fs:5:1)\n"
            "    at get (/a/node_modules/b/c.js:1:1)\n    at async Shop.pay (/a/shop.ts:7:3)",
            "Error",
            "shop.ts, line 7, in Shop.pay",
        ),
        (
            "java.io.IOException: no\n\tat a.B.pay(B.java:7)",
            "java.io.IOException",
            "B.java, line 7, in a.B.pay",
        ),
        ("closed\n  at 12:30", "", ""),
    ],
)
def test_where_an_error_was_raised(error: str, kind: str, place: str) -> None:
    cause = cause_of(error)
    assert (cause.error, cause.place) == (kind, place)
    assert cause_of(error, cause.line) == cause


@pytest.mark.parametrize("level", [3, 4])
@pytest.mark.parametrize("error", [STACK, TRACEBACK, "E: {} (shop.py, line 3, in mail)"])
def test_one_place_is_one_group_and_its_fields_select_it(error: str, level: int) -> None:
    desk = Desk(level=level)
    elsewhere = error.replace("resize", "crop").replace("mail", "call")
    for retries, text in (0, error.format("Ann")), (1, error.format("Bob")), (0, elsewhere):
        desk.wait(1)
        desk.submit(max_retries=retries)
        desk.fail(*desk.claim(), text)
    retrying = desk.machine.ask(commands.ListFailures())
    dead = desk.machine.ask(commands.ListFailures(after=retrying.after))
    both, single = added_up(retrying.groups + dead.groups)
    assert (both.dead, both.retrying, both.workers) == (1, 1, ("w",))
    assert "Bob" in both.example
    for message, count in (both.message, 2), (single.message, 1), (retrying.groups[0].message, 1):
        assert desk.machine.ask(CountTasks(error=both.error, message=message)).matched == count
    is_last_frame = desk.status(single.task_id.bytes).reason.startswith("at async")
    assert is_last_frame == (error == STACK and level == 3)


@pytest.mark.parametrize("error", [STACK, TRACEBACK, "E: {} (shop.py, line 3, in mail)"])
def test_each_line_of_a_function_is_a_group_whose_fields_select_only_its_tasks(error: str) -> None:
    desk = Desk()
    next_line = error.replace("line 3", "line 4").replace(":12:", ":13:")
    texts = [error.format(text) for text in ("no card 1", "no card 2", "no card 2", "no address")]
    for text in [*texts, next_line.format("no address")]:
        desk.submit(max_retries=0)
        desk.fail(*desk.claim(), text)

    first, second = added_up(desk.machine.ask(commands.ListFailures(after=b"d")).groups)

    assert first.messages[0] == ("no card 2", 2)
    assert dict(first.messages[1:]) == {"no card 1": 1, "no address": 1}
    assert second.messages == (("no address", 1),)
    for group in first, second:
        selected = desk.machine.ask(CountTasks(error=group.error, message=group.message))
        assert selected.matched == group.dead


def test_lines_whose_messages_differ_only_in_numbers_get_different_filters() -> None:
    desk = Desk()
    for line, status in (3, 410), (4, 503):
        desk.submit(max_retries=0)
        desk.fail(*desk.claim(), f"E: status {status} (shop.py, line {line}, in mail)")

    groups = added_up(desk.machine.ask(commands.ListFailures(after=b"d")).groups)

    queries = [CountTasks(error=group.error, message=group.message) for group in groups]
    assert [desk.machine.ask(query).matched for query in queries] == [1, 1]


def test_a_group_without_a_stack_selects_no_task_with_one() -> None:
    desk = Desk()
    stackless = cause_of(TRACEBACK.format("Ann")).line
    for retries, text in (0, TRACEBACK.format("Ann")), (0, stackless), (1, stackless):
        desk.submit(max_retries=retries)
        desk.fail(*desk.claim(), text)
    retrying = desk.machine.ask(commands.ListFailures())
    dead = desk.machine.ask(commands.ListFailures(after=retrying.after))

    groups = added_up(retrying.groups + dead.groups)

    queries = [CountTasks(error=group.error, message=group.message) for group in groups]
    assert [group.count for group in groups] == [2, 1]
    assert [desk.machine.ask(query).matched for query in queries] == [2, 1]


def test_groups_of_an_older_node_with_one_message_get_different_filters() -> None:
    desk = Desk()
    for function in ("mail", "call"):
        desk.submit(max_retries=0)
        desk.fail(*desk.claim(), f"E: no (shop.py, line 3, in {function})")
    page = desk.machine.ask(commands.ListFailures(after=b"d"))

    groups = added_up(group._replace(message="no", messages=[]) for group in page.groups)

    assert len({group.message for group in groups}) == 2


def test_a_place_without_a_line_selects_the_whole_function() -> None:
    desk = Desk()
    for place in ("line 3, in mail", "line 4, in mail", "line 9, in call"):
        desk.submit(max_retries=0)
        desk.fail(*desk.claim(), f"E: no (shop.py, {place})")

    assert desk.machine.ask(CountTasks(message="* (shop.py, in mail)")).matched == 2


def test_a_retry_does_not_move_the_beginning_of_a_group() -> None:
    desk, times = Desk(), []
    desk.submit(backoff_ms=1)
    for error in ("OSError: another cause", STACK, STACK):
        desk.wait(1_000)
        desk.fail(*desk.claim(), error)
        times.append(desk.machine.wall_ms)
    (group,) = desk.machine.ask(commands.ListFailures()).groups
    assert [group.began_wall_ms, group.last_wall_ms] == times[1:]
