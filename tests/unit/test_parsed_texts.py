"""Texts that taskq parses keep their released wording, and their parsers understand them."""

import re

import pytest

from taskq import Retry
from taskq.client.network import tls
from taskq.client.network.credential import Credential, parse_key_error
from taskq.client.submission import TaskSpec, submit_problem
from taskq.commands import SubmitTask
from taskq.errors import InvalidRequest, TaskFailed
from taskq.explain import explain, is_field_count_error
from taskq.functions.encryption import DecryptionError, Encrypted, decryption_clause, opened
from taskq.functions.failure import describe
from taskq.membership import texts as members
from taskq.messages import child_marks, sealed, undos
from taskq.text import error_text, step_text, wait_notes
from taskq.text import refusal_text as refusals
from taskq.workflows.runs.errors import StepFailed

ADD = "taskq cluster add n4 host:7"
RACE = 'the signal "a" or "b" or the first of 2 children'
TASK_ID = "0f8fad5b-d9cb-469f-a165-70867728950e"
# Each case has the writer's output, the released text, the parser, and the parser's result.
CASES = [
    (
        refusals.RAISE_LEVEL_ADVICE,
        "raise it with `taskq cluster upgrade`",
        refusals.advises_upgrade,
        True,
    ),
    (
        refusals.UPGRADE_ADVICE,
        "update all nodes, then run `taskq cluster upgrade`",
        refusals.advises_upgrade,
        True,
    ),
    (refusals.unknown_type_text(9), "message type 0x09", refusals.is_unknown_type, True),
    (
        refusals.unknown_term_text("x", ["a", "b"], None),
        "x: unknown term; this feature level has a, b",
        refusals.is_unknown_term,
        True,
    ),
    (
        refusals.unknown_term_text("tags", ["a"], 3),
        "tags: unknown term; this feature level has a. It needs level 3:"
        " run `taskq cluster upgrade`",
        refusals.advises_upgrade,
        True,
    ),
    (
        refusals.queue_cap_text("q", 5),
        "queue q may have at most 5 waiting tasks (max_waiting)",
        refusals.is_cap_refusal,
        True,
    ),
    (
        refusals.lane_cap_text("a", "q", 5),
        "lane a of queue q may have at most 5 waiting tasks (lane_max_waiting)",
        refusals.is_cap_refusal,
        True,
    ),
    (
        refusals.missing_role_text("Enqueue", "producer"),
        "Enqueue needs the role producer",
        refusals.is_missing_role,
        True,
    ),
    (
        refusals.refused_retry_text("full", "DISK_FULL"),
        "an earlier attempt may have been carried out; the last one was refused: full [DISK_FULL]",
        refusals.is_retry_refused_as_full,
        True,
    ),
    (
        refusals.non_empty_queue_text("q", {"ready": 2, "leased": 0, "dead": 1}),
        "queue q is not empty: 2 ready, 1 dead",
        refusals.parse_non_empty_queue,
        ("q", {"ready", "dead"}),
    ),
    (
        members.joining_text(f"`{ADD}`"),
        f"no member yet: `{ADD}` makes it one",
        members.is_joining,
        True,
    ),
    (
        members.waiting_nodes_text([f"`{ADD}`"] * 2),
        f"nodes are waiting to be added: `{ADD}`, `{ADD}`",
        members.parse_waiting_nodes,
        [ADD, ADD],
    ),
    (
        members.other_cluster_text("n4", "a", "b"),
        "n4 belongs to cluster a, this node to b",
        members.is_other_cluster,
        True,
    ),
    (
        members.unreachable_text("n4", "host:7", members.other_address_hint("host:8")),
        "n4 cannot be reached at host:7: nothing was changed."
        " It is running, and reports that its Raft port is at host:8",
        members.parse_unreachable,
        ("It is running, and reports that its Raft port is at host:8", "8"),
    ),
    (
        wait_notes.first_of_note(["a", "b"], ["c", "d"]),
        RACE,
        wait_notes.parse_waits,
        [(RACE, {"a", "b"}, "", True)],
    ),
    (
        wait_notes.child_note("c"),
        'the child "c"',
        wait_notes.parse_waits,
        [('the child "c"', set(), "c", False)],
    ),
    (wait_notes.gather_note("g"), 'the children of "g"', wait_notes.waits_in, ["child"]),
    (wait_notes.graph_note(["p"]), 'the part "p"', wait_notes.waits_in, ["child"]),
    (
        wait_notes.graph_note(["p"] * 1000),
        "1,000 of its parts",
        wait_notes.awaits_several_tasks,
        True,
    ),
    (wait_notes.sleep_note("s"), 'the end of the sleep "s"', wait_notes.waits_in, ["sleep"]),
    (wait_notes.answer_note("a"), 'the answer to "a"', wait_notes.waits_in, ["answer"]),
    (
        f"Error {undos.undone_text(['a', 'b'])}",
        "Error (undone: a, b)",
        undos.split_undo_note,
        ("Error", "undone: a, b"),
    ),
    (
        f"Error {undos.not_undone_text(['a'])}",
        "Error (not undone: a)",
        undos.split_undo_note,
        ("Error", "not undone: a"),
    ),
    (
        f"Error{child_marks.ROLLED_BACK.suffix}",
        "Error (its workflow has run its undos)",
        child_marks.mark_in,
        child_marks.ROLLED_BACK,
    ),
    (
        f"Error{child_marks.HANDLED.suffix}",
        "Error (its workflow has handled the failure)",
        child_marks.mark_in,
        child_marks.HANDLED,
    ),
    (
        f"Error {step_text.child_origin('mail')}",
        "Error (in the child 'mail')",
        step_text.split_origin,
        ("Error", "child 'mail'"),
    ),
    (step_text.step_origin("pay"), "(in the step 'pay')", step_text.failed_step, "pay"),
    (step_text.child_origin("pay"), "(in the child 'pay')", step_text.is_origin, True),
    (
        step_text.ask_step_prefix("a of b") + " c",
        "ask a of b of c",
        step_text.possible_asked_signals,
        ["a", "a of b"],
    ),
    (
        refusals.no_task_text(TASK_ID),
        f"there is no task {TASK_ID}",
        refusals.parse_no_task,
        TASK_ID,
    ),
    (
        tls.EARLY_CLOSE_HINT,
        " before its first answer: it may require a client certificate (cert_file, key_file),"
        " or have refused this one",
        tls.is_tls_error,
        True,
    ),
    (
        error_text.with_location("KeyError: 'tea'", "shop.py", 12, "order"),
        "KeyError: 'tea' (shop.py, line 12, in order)",
        error_text.place_in,
        "shop.py, line 12, in order",
    ),
]


@pytest.mark.parametrize(("written", "released", "parse", "expected"), CASES)
def test_writer_and_parser_agree(written, released, parse, expected) -> None:
    assert written == released
    assert parse(released) == expected
    assert parse("an unrelated message") != expected


def test_wrong_number_of_fields() -> None:
    assert is_field_count_error(f"SubmitTask: {explain(SubmitTask, [])}", "SubmitTask")
    assert is_field_count_error("Ack: Ack: expected 2..3 fields, got 4", "Ack")
    assert not is_field_count_error(f"SubmitTask: {explain(SubmitTask, None)}", "SubmitTask")


def test_a_decryption_error_as_a_sentence_and_as_a_clause() -> None:
    with pytest.raises(DecryptionError) as caught:
        opened(Encrypted([Encrypted.create_key()]), b"plain", sealed.SIGNAL)
    problem = (
        "is not encrypted, and the app accepts that only with Encrypted(..., accept_clear=True)"
    )
    assert str(caught.value) == f"The signal {problem}."
    assert decryption_clause(caught.value) == f"it {problem}"


def test_an_invalid_key_variable() -> None:
    with pytest.raises(ValueError, match="TASKQ_API_KEY contains several words") as caught:
        Credential(None, {"TASKQ_API_KEY": "two words"})
    assert parse_key_error(str(caught.value)) == str(caught.value)
    assert parse_key_error("TASKQ_API_KEY: the file a is bad") == "the file a is bad"
    assert parse_key_error("url: must start with taskq://") is None


def test_an_invalid_tls_variable() -> None:
    with pytest.raises(ValueError, match="TASKQ_KEY_FILE") as caught:
        tls.ClientTls(tls.NO_FILES, tls.NO_FILES, {"TASKQ_KEY_FILE": "key.pem"})
    parsed = tls.parse_variable_error(str(caught.value))
    assert parsed == ("TASKQ_KEY_FILE", "requires TASKQ_CERT_FILE")
    assert tls.parse_variable_error("key_file: requires cert_file") is None


def test_an_invalid_submit() -> None:
    with pytest.raises(InvalidRequest) as caught:
        TaskSpec(name="a", queue="").command()
    assert caught.value.message == f"submit: {submit_problem(caught.value)}"


def raised(error: Exception, cause: Exception | None = None) -> Exception:
    """Returns the error with a traceback."""
    with pytest.raises(type(error)):
        raise error from cause
    return error


def test_errors_that_wrap_another_error() -> None:
    inner = raised(KeyError("tea"))
    step_error = StepFailed("pay", "KeyError", "'tea'")
    step_error.add_note(error_text.STEP_RAISED + describe(inner))
    errors_by_released_phrase = {
        "taskq.StepFailed: step 'pay' failed with KeyError": raised(step_error),
        "taskq.errors.TaskFailed: KeyError": raised(TaskFailed(TASK_ID, "KeyError: 'tea'")),
        "1 of 1: KeyError": raised(ExceptionGroup("orders", [inner])),
        "Cause: KeyError": raised(Retry(), cause=inner),
    }
    for phrase, error in errors_by_released_phrase.items():
        text = describe(error)
        assert phrase in text
        place = error_text.cause_of(text).place
        assert re.fullmatch(r"KeyError at test_parsed_texts.py, line \d+, in raised", place)


@pytest.mark.parametrize(
    ("reason", "released"),
    [
        (error_text.timed_out_text(5), "total_timeout of 5 ms ran out"),
        (
            error_text.interrupted_text("x"),
            "not run again (at_most_once): x, and its work may or may not be done",
        ),
    ],
)
def test_reasons_that_replace_the_error_of_the_last_attempt(reason: str, released: str) -> None:
    assert reason == released
    assert error_text.decisive_error(reason, "OSError: no") == reason
