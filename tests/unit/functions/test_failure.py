"""The error text of a failed task: what happened first, the place last."""

from collections.abc import Callable

import pytest

import taskq
from taskq.functions.failure import describe, first_line
from taskq.limits import ERROR_SIZE_MAX
from taskq.text.error_text import ErrorCause, cause_of, last_line, split_error
from taskq.text.failure_groups import FailureGroups, group_of_one

SQL = """(psycopg2.errors.UniqueViolation) duplicate key value violates unique constraint "users"
DETAIL:  Key (name)=(ann) already exists.

[SQL: INSERT INTO users (name) VALUES (%(name)s)]
(Background on this error at: https://sqlalche.me/e/20/gkpj)"""
PYDANTIC = """1 validation error for Order
number
  Input should be a valid integer [type=int_parsing, input_value='x', input_type=str]"""


def caught(raising: Callable[[], object]) -> BaseException:
    try:
        raising()
    except BaseException as error:  # noqa: BLE001 - the tests want them all
        return error
    raise AssertionError("nothing was raised")


def fail(error: BaseException) -> None:
    raise error  # the place


def ends_with_the_place(text: str) -> bool:
    *_, code, summary = text.split("\n")
    return code == "    raise error  # the place" and summary.endswith(", in fail)")


@pytest.mark.parametrize("message", ["no tea left", SQL, PYDANTIC, "x\n\ny"])
def test_it_begins_with_the_message_and_ends_with_the_place(message: str) -> None:
    text = describe(caught(lambda: fail(ValueError(message))))
    assert text.startswith(f"ValueError: {message}\n\nTraceback (most recent call last):\n")
    assert ends_with_the_place(text)


@pytest.mark.parametrize("message", [SQL, PYDANTIC, "x" * 70_000])
def test_the_last_line_is_the_reason_that_the_cluster_keeps(message: str) -> None:
    reason = last_line(describe(caught(lambda: fail(ValueError(message)))))
    assert reason.startswith(f"ValueError: {message[:20]}")
    assert reason.endswith(", in fail)")
    assert split_error(reason)[0] == "ValueError"


def test_notes_belong_to_the_message() -> None:
    error = ValueError("no tea left")
    error.add_note("item 17")
    assert describe(caught(lambda: fail(error))).startswith("ValueError: no tea left\nitem 17\n\n")


def test_what_led_to_it_has_its_place_too() -> None:
    def order() -> None:
        try:
            {}["tea"]
        except KeyError as error:
            raise ValueError("no tea left") from error

    text = describe(caught(order))
    assert text.startswith("ValueError: no tea left\n\nCause: KeyError: 'tea'\n  File ")
    assert text.split("\n")[-1].startswith("ValueError: no tea left (test_failure.py, line ")


def test_the_members_of_a_group_are_listed() -> None:
    members = [caught(lambda: fail(ValueError("one"))), TypeError("two")]
    text = describe(caught(lambda: fail(ExceptionGroup("both", members))))
    assert text.startswith("ExceptionGroup: both (2 sub-exceptions)\n\n1 of 2: ValueError: one\n")
    assert "2 of 2: TypeError: two\n" in text
    assert ends_with_the_place(text)


def test_a_loop_of_causes_ends() -> None:
    first, second = ValueError("first"), ValueError("second")
    first.__cause__, second.__cause__ = second, first
    told = "ValueError: first\n\nCause: ValueError: second\n\nValueError: first"
    assert describe(first) == told


@pytest.mark.parametrize("letter", ["x", "ä", "🎉"])
def test_a_long_message_leaves_room_for_the_place(letter: str) -> None:
    text = describe(caught(lambda: fail(ValueError("begins " + letter * 2 * ERROR_SIZE_MAX))))
    assert len(text.encode()) <= ERROR_SIZE_MAX
    assert text.startswith("ValueError: begins " + letter)
    assert "\n[...]\n" in text
    assert ends_with_the_place(text)


def test_many_frames_leave_room_for_the_message_and_the_last() -> None:
    def down(count: int) -> None:
        if count <= 0:
            fail(ValueError("too deep"))
        up(count - 1)

    def up(count: int) -> None:
        down(count - 1)  # two functions: repeated lines of one would be folded

    text = describe(caught(lambda: down(550)))
    assert len(text.encode()) <= ERROR_SIZE_MAX
    assert text.startswith("ValueError: too deep\n")
    assert ends_with_the_place(text)


def test_half_characters_and_broken_texts_are_told() -> None:
    class BrokenError(Exception):
        def __str__(self) -> str:
            raise RuntimeError

    assert describe(BrokenError()).endswith("(its text cannot be shown: RuntimeError)")
    assert describe(ValueError("\ud800")) == "ValueError: ?"


@pytest.mark.parametrize(
    ("error", "line"),
    [
        ("ValueError: no tea left\n\nTraceback (most recent call last):\n  File x", None),
        ("Traceback (most recent call last):\n  File x\nValueError: no tea left", None),
        (f"IntegrityError: {SQL}\n\nTraceback ...", "IntegrityError: (psycopg2"),
        (f"ValidationError: {PYDANTIC}", "ValidationError: 1 validation error for Order number"),
        ("timeout of 2000 ms", "timeout of 2000 ms"),
        ("", ""),
    ],
)
def test_one_line_says_what_happened(error: str, line: str | None) -> None:
    shown = first_line(error)
    assert shown.startswith("ValueError: no tea left" if line is None else line)
    assert "\n" not in shown
    assert len(shown) <= 250


def test_the_place_is_not_in_a_library() -> None:
    import json

    with pytest.raises(ValueError, match="Expecting") as caught:
        json.loads("")
    assert describe(caught.value).endswith("in test_the_place_is_not_in_a_library)")


@pytest.mark.parametrize("kind", [KeyError, OSError])
def test_an_error_that_is_passed_on_is_grouped_by_its_cause(kind):
    def raised(error):
        try:
            raise error
        except Exception as caught:  # noqa: BLE001
            return caught

    nested = ExceptionGroup("outer", [ExceptionGroup("inner", [raised(kind("tea"))])])
    line_number = raised(kind("tea")).__traceback__.tb_lineno
    place = f"test_failure.py, line {line_number}, in raised"
    wanted = f"{kind.__name__} at {place}"
    refusal = taskq.NoRetry("no")
    refusal.__cause__ = raised(kind("tea"))
    for wrapper in (nested, refusal):
        assert cause_of(describe(raised(wrapper))).example.endswith(f", from {wanted}")
    of_child = f"taskq.errors.TaskFailed: {kind.__name__}: tea ({place})"
    assert cause_of(of_child).place == wanted


def test_an_installed_app_is_no_library():
    code = "import json\ndef load(): json.loads('')"
    exec(compile(code, "/usr/site-packages/bakery/tasks.py", "exec"), names := {})
    with pytest.raises(ValueError, match="Expecting") as raised:
        taskq.App().task(name="load")(names["load"])()
    error = raised.value.with_traceback(raised.tb.tb_next)
    assert cause_of(describe(error)).place == "tasks.py, line 2, in load"


def test_groups_that_differ_only_in_their_cause_have_different_filters():
    groups, causes = FailureGroups(), [ErrorCause("NoRetry", "no", place, "") for place in "ab"]
    for cause in causes:
        groups.add(group_of_one(b"", "f", 0, cause, (0, 0), ("", "")))
    assert [causes[0].matches(one.error, one.message) for one in groups.all()] == [True, False]
