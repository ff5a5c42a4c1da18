"""Every command and reply of the registry has its message, and nothing is lost on the way."""

import msgpack
import pytest

from cluster.gateway.grpc import schema
from cluster.gateway.grpc.messages import BadField, class_of, command_of, message_of
from taskq.client.submitting.carriers import tasks_in, with_tasks
from taskq.client.submitting.marks import without_mark
from taskq.commands import QueryStatus, SubmitTask
from taskq.fields import kinds_of
from taskq.protocol.revive import revive
from taskq.registry import MESSAGES, Sort
from taskq.results import BatchReply
from tests.unit.protocol.wire_values import sample

ROWS = schema.rows()


def packed(value: object) -> bytes:
    return msgpack.packb(value)


@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.name)
def test_a_command_comes_back_as_it_went(row: object) -> None:
    fields = [sample(kind) for kind in kinds_of(row.shape).values()]
    command = revive(row.shape, fields)
    message = class_of(schema.name_of(row.shape)).FromString(
        message_of(command).SerializeToString()
    )
    read = command_of(row.shape, message)
    # A task that sets an option to its default is marked until it gets its function's options.
    if tasks := tasks_in(read):
        read = with_tasks(
            read, [task._replace(headers=without_mark(task.headers)) for task in tasks]
        )
    assert packed(read) == packed(command)


@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.name)
def test_an_empty_message_means_the_defaults(row: object) -> None:
    try:
        command = command_of(row.shape, class_of(schema.name_of(row.shape))())
    except BadField:
        return  # an id that has to be there
    for name, default in row.shape._field_defaults.items():
        assert getattr(command, name) == default, name


@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.name)
def test_a_reply_has_every_field(row: object) -> None:
    shape = row.member or row.reply
    assert shape is not BatchReply
    reply = revive(shape, [sample(kind) for kind in kinds_of(shape).values()])
    message = message_of(reply)
    names = {field.name for field, _ in message.ListFields()}
    said = {name for name, value in reply._asdict().items() if value not in (0, "", b"", False)}
    assert said <= names


def test_every_command_of_clients_is_a_call() -> None:
    others = {Sort.SESSION, Sort.INTERNAL, Sort.PUSH}
    assert {row.name for row in ROWS} == {
        row.name for row in MESSAGES.values() if row.sort not in others
    }


def test_ids_are_text_and_a_wrong_one_is_named() -> None:
    request = class_of("QueryStatusRequest")(task_id="nonsense")
    with pytest.raises(BadField, match="task_id: must be a UUID, got 'nonsense'"):
        command_of(QueryStatus, request)


def test_zero_is_not_the_default() -> None:
    request = class_of("SubmitTaskRequest")(queue="q", max_retries=0, keep_result=False)
    command = command_of(SubmitTask, request)
    assert (command.max_retries, command.keep_result) == (0, False)
