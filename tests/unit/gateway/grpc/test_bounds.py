"""What a request may cost, and that every reply and error fits a client with default limits."""

import re
from pathlib import Path
from urllib.parse import quote

import pytest
from grpc import StatusCode

from cluster.gateway.grpc import schema
from cluster.gateway.grpc.calls import CUT_MARK, MESSAGE_SIZE_MAX, fitting_count, with_cut_texts
from cluster.gateway.grpc.messages import BadField, class_of, command_of
from cluster.gateway.grpc.requests import decode
from cluster.gateway.grpc.statuses import STATUSES, status_of
from taskq import errors, limits
from taskq.commands import SubmitTasks, TaskResult

MIB = limits.MIB
RELEASED = Path(__file__).with_name("released_fields.txt")


def test_the_largest_batch_is_accepted() -> None:
    task = {
        "queue": "q",
        "headers": {f"h{n}": "v" for n in range(limits.HEADER_COUNT_MAX)},
        "terms": {f"t{n}": "v" for n in range(limits.TERM_COUNT_MAX)},
        "ttl_ms": 1 << 40,
        "priority": -1,
    }
    kind = class_of("EnqueueRequest")
    request = kind(tasks=[task] * limits.BATCH_COUNT_MAX)
    assert decode(kind, request.SerializeToString()) == request


@pytest.mark.parametrize(
    ("name", "data"),
    [
        ("SubmitTasksRequest", b"\x0a\x00" * MIB),
        ("SubmitTasksRequest", b"\x0a\x80\x80\x40" + b"\x6a\x00" * (MIB // 2)),
        ("HeartbeatRequest", b"\x12\x80\x80\x40" + b"\x01" * MIB),
    ],
    ids=["empty tasks", "headers of one task", "packed numbers"],
)
def test_too_many_values_are_refused_before_they_are_decoded(name: str, data: bytes) -> None:
    with pytest.raises(errors.InvalidRequest, match="more than 80000 values"):
        decode(class_of(name), data)


@pytest.mark.parametrize("data", [b"\xff", b"\xff" * MIB, b"\x7b" * MIB, b"\x0a\xff\x7f" * 9000])
def test_what_is_no_message_is_an_invalid_request(data: bytes) -> None:
    with pytest.raises(errors.InvalidRequest, match=r"not a valid taskq\.v1\.SubmitTasksRequest"):
        decode(class_of("SubmitTasksRequest"), data)


def test_a_long_list_is_refused_before_it_is_converted() -> None:
    request = class_of("SubmitTasksRequest")(tasks=[{}] * 1001)
    with pytest.raises(BadField, match="tasks: must have at most 1000 items, got 1001"):
        command_of(SubmitTasks, request)


def test_only_the_end_of_a_long_error_goes_to_the_node() -> None:
    request = class_of("TaskResultRequest")(task_id="0" * 32, error="x" * MIB + "ValueError")
    error = command_of(TaskResult, request).error
    assert (len(error), error[-10:]) == (limits.ERROR_SIZE_MAX, "ValueError")


def test_a_list_is_cut_to_what_fits_but_never_to_nothing() -> None:
    claimed = class_of("Claimed")
    assert fitting_count(claimed(tasks=[{"payload": bytes(MIB)}] * 5)) == 3
    assert fitting_count(claimed(tasks=[{"payload": bytes(5 * MIB)}] * 2)) == 1


def test_long_errors_are_cut_and_the_result_is_not() -> None:
    error = "Traceback " + "\N{FIRE}" * 65_000 + " ValueError"
    view = class_of("TaskView")(result=bytes(MIB), reason="short", attempts=[{"error": error}] * 20)
    data = with_cut_texts(view)
    assert len(data) <= MESSAGE_SIZE_MAX
    found = type(view).FromString(data)
    assert (found.result, found.reason, len(found.attempts)) == (bytes(MIB), "short", 20)
    assert re.fullmatch(f"Traceback .*{re.escape(CUT_MARK)}.* ValueError", found.attempts[0].error)


def test_texts_stay_whole_if_cutting_them_is_not_enough() -> None:
    view = class_of("TaskView")(result=bytes(5 * MIB), reason="x" * 9000)
    assert type(view).FromString(with_cut_texts(view)).reason == "x" * 9000


def test_the_text_of_a_status_fits_the_default_metadata() -> None:
    error = errors.InvalidRequest("INVALID_REQUEST", "name: " + "\N{FIRE}" * 20_000 + " is wrong")
    _, text, _ = status_of(error)
    assert len(quote(text)) < 7000
    assert (text[:6], text[-9:]) == ("name: ", " is wrong")


@pytest.mark.parametrize(
    ("error", "status", "code"),
    [
        (errors.ConnectionFailed("not sent"), StatusCode.UNAVAILABLE, "UNAVAILABLE"),
        (errors.OutcomeUnknown("no answer"), StatusCode.UNKNOWN, "OUTCOME_UNKNOWN"),
        (errors.ProtocolError("a garbled answer"), StatusCode.UNKNOWN, "OUTCOME_UNKNOWN"),
        (errors.RequestRefused("NEWER", "no"), StatusCode.FAILED_PRECONDITION, "NEWER"),
    ],
)
def test_every_error_says_whether_the_call_was_carried_out(
    error: errors.TaskqError, status: StatusCode, code: str
) -> None:
    found, _, metadata = status_of(error)
    assert (found, dict(metadata)["taskq-error"]) == (status, code)


def test_every_code_has_a_status() -> None:
    assert set(STATUSES) == set(errors.ErrorCode)


def test_released_fields_keep_their_numbers_and_types() -> None:
    """The file has a line for each message and call of version 0.2.0."""
    now = {call.name: {call.request, call.reply} for call in (*schema.calls(), schema.WORK_CALL)}
    messages = {
        shape.name: {f"{one.number}:{one.name}:{one.rule}:{one.type}" for one in shape.fields}
        for shape in schema.shapes()
    }
    for line in RELEASED.read_text("utf-8").splitlines():
        kind, name, *parts = line.split()
        assert set(parts) <= (now if kind == "rpc" else messages)[name], name
