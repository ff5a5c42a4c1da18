"""gRPC, REST and OpenAPI treat a field by its kind, whatever its name or range suggests."""

from typing import Annotated, Any, NamedTuple

import pytest

from cluster.gateway.grpc import schema
from cluster.gateway.rest.documents import read_command, write_reply
from cluster.gateway.rest.openapi import schema_of_request
from cluster.gateway.upstream.ids import id_field_of, with_ids
from taskq import fields
from taskq.fields import Bytes, Int, JsonName, ListOf, MapOf, Maybe, Text
from taskq.messages.flow import Enqueue, NewTask
from taskq.messages.schedules import DeclareRelease
from taskq.results import STATE

ID = bytes(range(16))
UUID = "00010203-0405-0607-0809-0a0b0c0d0e0f"
BASE64 = "AAECAwQFBgcICQoLDA0ODw=="
NUMBER = Int(0, 1 << 40)


def shape_with(name: str, *notes: Any) -> Any:
    make: Any = NamedTuple
    return make("Sample", [(name, Annotated[(Any, *notes, "what it holds")])])


def proto_field(shape: type) -> schema.Field:
    found: dict[str, schema.Shape] = {}
    schema._add(found, shape, is_request=True)
    return found["Sample"].fields[0]


# Name, kind and value on the wire; name, value and type in JSON; type in gRPC.
CASES = [
    # These only look like a state, a time, a duration, an id, a priority, a payload or terms.
    ("copies", Int(1, 8), 2, "copies", 2, "integer", "int32"),
    ("state", Int(1, 8), 2, "state", 2, "integer", "int32"),
    ("times", ListOf(NUMBER, 9), [1_500], "times", [1_500], "array", "int64"),
    ("firewall_ms", NUMBER, 1_500, "firewall_ms", 1_500, "integer", "int64"),
    ("sent_ms_count", NUMBER, 1_500, "sent_ms_count", 1_500, "integer", "int64"),
    ("step_secs", NUMBER, 5, "step_secs", 5, "integer", "int64"),
    ("priority", Int(0, 3), 2, "priority", 2, "integer", "int32"),
    ("digest_id", Bytes(16, 16), ID, "digest_id", BASE64, "string", "bytes"),
    ("id", Text(9), "a", "id", "a", "string", "string"),
    ("payload", Bytes(99), ID, "payload", BASE64, "string", "bytes"),
    ("terms", MapOf(Text(9), Text(9), 9), {"a": "b"}, "terms", {"a": "b"}, "object", "string"),
    # These are, under names that do not say so.
    ("before", STATE, 2, "before", "ready", "string", "TaskState"),
    ("born", fields.Time(0, 1 << 40), 1_000, "born", "1970-01-01T00:00:01Z", "string", "int64"),
    ("nap", fields.Duration(0, 9_000), 1_500, "nap", 1.5, "number", "int32"),
    ("parent", fields.Id(), ID, "parent", UUID, "string", "string"),
]


@pytest.mark.parametrize("case", CASES, ids=lambda case: case[0])
def test_the_kind_decides(case: tuple[Any, ...]) -> None:
    name, kind, value, json_name, json_value, json_type, proto_type = case
    shape = shape_with(name, kind)
    assert write_reply(shape(value)) == {json_name: json_value}
    assert read_command(shape, {json_name: json_value}, {}) == shape(value)
    described = schema_of_request(shape, {}, {})["properties"][json_name]
    assert (described["type"], described["description"]) == (json_type, "what it holds")
    assert proto_field(shape).type == proto_type
    assert proto_field(shape).text.endswith("what it holds")


def test_content_may_have_any_name() -> None:
    shape = shape_with("note", fields.Content(99))
    assert write_reply(shape(b"[1]")) == {"note": [1]}
    assert read_command(shape, {"note_base64": BASE64}, {}).note == ID


def test_a_field_may_state_its_name_in_json() -> None:
    shape = shape_with("wall_ms", fields.Time(0, 9), JsonName("now"))
    assert write_reply(shape(0)) == {"now": None}


def test_only_a_pair_of_node_and_address_is_a_node_address() -> None:
    assert proto_field(shape_with("a", ListOf(fields.NodeAddress(Text(9), 2, 2), 9))).type == (
        "NodeAddress"
    )
    with pytest.raises(AssertionError, match=r"cluster/gateway/grpc/schema\.py"):
        proto_field(shape_with("a", ListOf(ListOf(Text(9), 2, 2), 9)))


def test_the_gateway_fills_in_only_ids_that_make_a_command_repeatable() -> None:
    assert id_field_of(shape_with("id", Maybe(fields.Id()))) is None
    shape = shape_with("once", Maybe(fields.Id(repeatable=True)))
    assert len(with_ids(shape(None)).once) == 16
    assert with_ids(shape(ID)).once == ID
    assert with_ids(Enqueue([NewTask(None, "q")])).tasks[0].id is not None


def test_a_field_called_tasks_need_not_be_a_batch() -> None:
    release = DeclareRelease("shop", [], tasks=["mail send"])
    assert with_ids(release) == release
