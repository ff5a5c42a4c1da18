"""The registry: codes, roles and shapes fit together, and every field is checked."""

from typing import Annotated, Any, NamedTuple

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import taskq.messages  # noqa: F401  # fills the registry
from taskq import registry
from taskq.errors import Refusal
from taskq.fields import (
    Duration,
    Int,
    Kind,
    MapOf,
    Time,
    core_of,
    file_of,
    kinds_of,
    meaning_of,
    record_in,
)
from taskq.levels import LEVEL_UNRELEASED
from taskq.messages.terms import RULES
from taskq.protocol import unpack
from taskq.registry import LATER, MESSAGE_OF, MESSAGES, Message, Role, Sort, message
from taskq.results import BatchReply
from tests.unit.protocol.wire_values import extremes, illegal, legal_fields, sample

ROWS = list(MESSAGES.values())


def _name(row: Message) -> str:
    return row.name


def test_rows_are_found_by_code_and_by_class() -> None:
    assert len(ROWS) >= 30
    for code, row in MESSAGES.items():
        assert row.code == code
        assert MESSAGE_OF[row.shape] is row
        assert row.name == row.shape.__name__


def test_sort_role_and_reply_fit_together() -> None:
    for row in ROWS:
        where = f"{row.name} in {file_of(row.shape)}"
        is_request = row.sort not in (Sort.INTERNAL, Sort.PUSH)
        assert (row.reply is not None) == is_request, f"{where}: a request needs `reply`"
        is_batch = row.reply is BatchReply
        assert (row.member is not None) == is_batch, f"{where}: a BatchReply needs `member`"
        needs_key = is_request and row.sort is not Sort.SESSION
        assert (row.role is not Role.ANYONE) == needs_key, f"{where}: a request needs `role`"
        if row.sort is Sort.READ:
            assert "stale" in row.kinds, f"{where}: a question needs `stale: Stale = False`"


def _shapes_of_users() -> list[type]:
    """All messages, replies and records that clients see."""
    rows = [row for row in ROWS if row.sort is not Sort.INTERNAL]
    found = [Refusal, *(one for row in rows for one in (row.shape, row.reply, row.member) if one)]
    for shape in found:
        found += filter(None, map(record_in, kinds_of(shape).values()))
    return found


def test_every_message_and_field_is_described() -> None:
    for shape in _shapes_of_users():
        where = f"{shape.__name__} in {file_of(shape)}"
        # A NamedTuple without a docstring gets its signature as one.
        assert not (shape.__doc__ or "").startswith(f"{shape.__name__}("), f"{where}: no docstring"
        for name, kind in kinds_of(shape).items():
            assert record_in(kind) or meaning_of(shape, name), (
                f'{where}: `{name}` needs a meaning, as in Annotated[Count, "what it holds"]'
            )


def test_a_name_with_a_unit_has_the_kind_for_it() -> None:
    """Nothing is inferred from a name, so REST would give such a field in milliseconds."""
    for shape in _shapes_of_users():
        for name, kind in kinds_of(shape).items():
            if name.endswith("_ms"):
                wanted = Time if name.endswith("wall_ms") else Duration
                assert isinstance(core_of(kind), wanted), (
                    f"{shape.__name__} in {file_of(shape)}: `{name}` must be a {wanted.__name__}"
                )
    for name, rule in RULES.items():
        has_unit = isinstance(rule.kind, Time | Duration)
        assert has_unit or not name.endswith("_ms"), (
            f"taskq/messages/terms.py: `{name}` must be a Duration"
        )


# A code is never reused and never changes: entries in logs and clients elsewhere depend on it.
CODES = {
    0x01: "Hello",
    0x02: "Ping",
    0x03: "Withdraw",
    0x10: "SubmitTask",
    0x11: "SubmitTasks",
    0x12: "ClaimTask",
    0x13: "TaskResult",
    0x14: "TaskResults",
    0x15: "Ack",
    0x16: "Nack",
    0x17: "ExtendLease",
    0x18: "Heartbeat",
    0x19: "RegisterWorker",
    0x1A: "DeregisterWorker",
    0x1B: "CancelTask",
    0x20: "QueryStatus",
    0x21: "GetStats",
    0x22: "ListTasks",
    0x23: "ListWorkers",
    0x24: "ExplainTasks",
    0x25: "ExplainQueues",
    0x26: "DescribeTask",
    0x27: "FindTasks",
    0x30: "ListQueues",
    0x31: "CreateQueue",
    0x32: "PauseQueue",
    0x33: "ResumeQueue",
    0x34: "PurgeQueue",
    0x35: "DeleteQueue",
    0x40: "ListDead",
    0x41: "RedriveDead",
    0x42: "DeleteDead",
    0x43: "ListFailures",
    0x50: "GetCluster",
    0x51: "TransferLeadership",
    0x52: "AddMember",
    0x53: "RemoveMember",
    0x54: "GetHistory",
    0x58: "BeginBackup",
    0x59: "ReadBackup",
    0x5A: "EndBackup",
    0x5C: "UpgradeCluster",
    0x60: "Advance",
    0x61: "Configure",
    0x62: "Retain",
    0x63: "SkipTokens",
    0x68: "RaiseLevel",
    0x70: "CancelRequested",
}


def test_codes_do_not_change() -> None:
    assert {code: MESSAGES[code].name for code in CODES} == CODES


def test_a_new_command_names_its_feature_level() -> None:
    """Otherwise it could enter the log while a member cannot read it."""
    for row in ROWS:
        if row.sort in (Sort.COMMAND, Sort.INTERNAL) and row.code not in CODES:
            assert row.shape in LATER, (
                f"{row.name} in {file_of(row.shape)} needs `since={LEVEL_UNRELEASED}`"
            )


def test_a_new_question_with_a_long_list_names_its_feature_level() -> None:
    """A node that does not know it closes the connection, and the client must tell why."""
    for row in ROWS:
        if row.code not in CODES and unpack.array_count_max(row.shape) > unpack.ARRAY_COUNT_LEAST:
            assert row.shape in LATER, f"{row.name} in {file_of(row.shape)} needs `since`"


@pytest.mark.parametrize("row", ROWS, ids=_name)
def test_each_field_takes_its_limits_and_names_itself_beyond_them(row: Message) -> None:
    for position, (field, kind) in enumerate(row.kinds.items()):
        _takes_its_limits(row, position, field, kind)


def _takes_its_limits(row: Message, position: int, field: str, kind: Kind) -> None:
    fields = [sample(each) for each in row.kinds.values()]
    for value in extremes(kind):
        fields[position] = value
        assert getattr(row.parse(list(fields)), field) == value
    for value in illegal(kind):
        fields[position] = value
        with pytest.raises(ValueError, match="got") as caught:
            row.parse(list(fields))
        assert str(caught.value).startswith(field), (value, str(caught.value))
        assert len(str(caught.value)) < 600
        assert not row.check(fields)


@pytest.mark.parametrize("row", ROWS, ids=_name)
@settings(max_examples=25)
@given(data=st.data())
@pytest.mark.slow
def test_any_legal_fields_make_the_command_they_say(row: Message, data: st.DataObject) -> None:
    fields = data.draw(legal_fields(row.shape))
    command = row.parse(fields)
    assert type(command) is row.shape
    assert command == row.shape(*fields)
    assert row.check(fields)


def test_the_number_of_fields_is_checked() -> None:
    for row in ROWS:
        _wrong_numbers_are_refused(row)


def _wrong_numbers_are_refused(row: Message) -> None:
    fields = [sample(kind) for kind in row.kinds.values()]
    for wrong in ([*fields, None], None, {}, "text", b"bytes", 7, tuple(fields)):
        with pytest.raises(ValueError, match=f"{row.name}: (expected|must be an array)"):
            row.parse(wrong)
    required = len(fields) - len(row.shape._field_defaults)  # type: ignore[attr-defined]
    if required:
        with pytest.raises(ValueError, match=f"{row.name}: expected {required}"):
            row.parse(fields[: required - 1])


def test_every_array_and_map_that_is_legal_is_unpacked() -> None:
    shapes = [shape for row in ROWS for shape in (row.shape, row.reply) if shape is not None]
    longest = {shape.__name__: unpack.array_count_max(shape) for shape in shapes}
    assert max(longest.values()) == unpack.ARRAY_COUNT_MAX == longest["Heartbeat"]
    assert longest["Hello"] == longest["SubmitTask"] == unpack.ARRAY_COUNT_LEAST
    assert longest["SubmitTasks"] == longest["TaskPage"] == unpack.LARGE_ARRAY_COUNT_MAX
    assert longest["ClaimTask"] == 200
    for shape in shapes:
        assert 2 * len(shape._fields) <= longest[shape.__name__]  # type: ignore[attr-defined]
        for kind in kinds_of(shape).values():
            assert not isinstance(kind, MapOf) or 2 * kind.count_max <= unpack.MAP_COUNT_MAX


def test_a_code_is_taken_once_and_lies_below_the_reply_bit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(registry, "MESSAGES", {})
    monkeypatch.setattr(registry, "MESSAGE_OF", dict(MESSAGE_OF))

    class Fresh(NamedTuple):
        number: Annotated[int, Int(0, 1)]

    enter: Any = message(0x7D, Sort.COMMAND, weight=1)
    assert enter(Fresh) is Fresh
    for code in (0x7D, 0, 0x7F, 0x80, -1):
        with pytest.raises(AssertionError):
            message(code, Sort.COMMAND, weight=1)(Fresh)


def test_no_message_can_take_the_extension_code():
    class Greedy(NamedTuple):
        pass

    with pytest.raises(AssertionError, match="needs a code from 1 to 125"):
        message(registry.EXTENSION_CODE, Sort.READ)(Greedy)


@pytest.mark.parametrize("sort", [Sort.COMMAND, Sort.INTERNAL])
def test_a_logged_command_does_not_load_without_a_weight(sort):
    class Light(NamedTuple):
        pass

    code = min(set(range(1, registry.EXTENSION_CODE)) - set(MESSAGES))
    with pytest.raises(AssertionError, match="needs a weight"):
        message(code, sort)(Light)
    assert code not in MESSAGES
