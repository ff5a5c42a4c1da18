"""Classes for the messages of the schema, and the way between them and the registry's tuples.

The classes are made when the gateway starts; no generated code is kept. `POOL` knows them, too, so
that reflection can describe the service.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from typing import Any
from uuid import UUID

from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass

from cluster.gateway.grpc.schema import (
    PACKAGE,
    PAIR,
    SERVICE,
    STATE,
    WORK_CALL,
    ProtoField,
    Shape,
    calls,
    name_of,
    shapes,
    states,
)
from taskq.errors import ErrorCode, InvalidRequest, Refusal
from taskq.fields import Id, Kind, ListOf, MapOf, Maybe, NodeAddress, Real, Record, Text, kinds_of
from taskq.limits import ERROR_SIZE_MAX, FRAME_SIZE_MAX, KIB
from taskq.protocol.revive import revive
from taskq.registry import Message

FILE = "taskq.proto"
# Longer than any form of a UUID. Parsing makes several copies of a text.
_ID_LENGTH_MAX = 60
_ANY_ERROR = Text(FRAME_SIZE_MAX)
_SCALARS = {
    "string": FieldDescriptorProto.TYPE_STRING,
    "bytes": FieldDescriptorProto.TYPE_BYTES,
    "bool": FieldDescriptorProto.TYPE_BOOL,
    "double": FieldDescriptorProto.TYPE_DOUBLE,
    "int32": FieldDescriptorProto.TYPE_INT32,
    "int64": FieldDescriptorProto.TYPE_INT64,
}


class BadField(InvalidRequest):
    """A field has an invalid value; the text names it."""

    def __init__(self, text: str) -> None:
        super().__init__(ErrorCode.INVALID_REQUEST, text)


def describe() -> FileDescriptorProto:
    """The schema as protobuf describes files."""
    file = FileDescriptorProto(name=FILE, package=PACKAGE, syntax="proto3")
    enum = file.enum_type.add(name=STATE)
    for name, number in states().items():
        enum.value.add(name=name, number=number)
    for shape in shapes():
        _describe_message(file.message_type.add(name=shape.name), shape)
    service = file.service.add(name=SERVICE)
    for call in [*calls(), WORK_CALL]:
        method = service.method.add(
            name=call.name,
            input_type=f".{PACKAGE}.{call.request}",
            output_type=f".{PACKAGE}.{call.reply}",
        )
        if call is WORK_CALL:
            method.client_streaming = method.server_streaming = True
    return file


def _describe_message(message: Any, shape: Shape) -> None:
    oneofs = {name: place for place, name in enumerate(dict.fromkeys(_oneofs_of(shape)))}
    for name in oneofs:
        message.oneof_decl.add(name=name)
    for field in shape.fields:
        found = message.field.add(name=field.name, number=field.number)
        found.label = found.LABEL_OPTIONAL
        if field.rule == "repeated":
            found.label = found.LABEL_REPEATED
        if field.rule == "map":
            _describe_map(message, found, shape, field)
            continue
        _set_type(found, field.type)
        if field.oneof:
            found.oneof_index = oneofs[field.oneof]
    for field, found in zip(shape.fields, message.field, strict=True):
        if field.rule == "optional":  # stands behind the others, in a oneof of its own
            found.proto3_optional = True
            found.oneof_index = len(message.oneof_decl)
            message.oneof_decl.add(name=f"_{field.name}")


def _oneofs_of(shape: Shape) -> list[str]:
    return [field.oneof for field in shape.fields if field.oneof]


def _describe_map(message: Any, found: Any, shape: Shape, field: ProtoField) -> None:
    """A map is a list of entries, each a message inside of this one."""
    name = "".join(part.capitalize() for part in field.name.split("_")) + "Entry"
    entry = message.nested_type.add(name=name)
    entry.options.map_entry = True
    for number, (inner, type_) in enumerate((("key", "string"), ("value", field.type)), start=1):
        part = entry.field.add(name=inner, number=number, label=found.LABEL_OPTIONAL)
        _set_type(part, type_)
    found.label = found.LABEL_REPEATED
    found.type = found.TYPE_MESSAGE
    found.type_name = f".{PACKAGE}.{shape.name}.{name}"


def _set_type(found: Any, type_: str) -> None:
    if type_ in _SCALARS:
        found.type = _SCALARS[type_]
        return
    found.type = found.TYPE_ENUM if type_ == STATE else found.TYPE_MESSAGE
    found.type_name = f".{PACKAGE}.{type_}"


POOL = DescriptorPool()
POOL.Add(describe())


@cache
def class_of(name: str) -> Any:
    """The class for a message of the schema."""
    return GetMessageClass(POOL.FindMessageTypeByName(f"{PACKAGE}.{name}"))


# --- from clients --------------------------------------------------------------------------------


def command_of(shape: Any, message: Any) -> Any:
    """The command that a message stands for. Raises BadField."""
    return shape(*[read(message) for read in _readers(shape)])


@cache
def _readers(shape: Any) -> list[Callable[[Any], Any]]:
    fields = class_of(name_of(shape)).DESCRIPTOR.fields_by_name
    defaults = shape._field_defaults
    return [
        _reader(name, kind, defaults.get(name), has_presence=fields[name].has_presence)
        for name, kind in kinds_of(shape).items()
    ]


def _reader(name: str, kind: Kind, default: Any, *, has_presence: bool) -> Callable[[Any], Any]:
    convert = _from_protobuf(name, kind)
    if has_presence:
        return lambda message: (
            convert(getattr(message, name)) if message.HasField(name) else default
        )
    return lambda message: convert(getattr(message, name))


def _from_protobuf(name: str, kind: Kind) -> Callable[[Any], Any]:
    match kind:
        case Maybe(inner):
            return _from_protobuf(name, inner)
        case ListOf(inner):
            return partial(_list_of, name, kind.count_max, _from_protobuf(name, inner))
        case Record():
            return lambda message: command_of(kind.shape, message)
        case MapOf():
            return dict
    if isinstance(kind, Id):
        return lambda text: _id_of(name, text)
    if name == "error" and kind == _ANY_ERROR:
        # The cluster keeps only its end. The rest need not go through the log.
        return lambda text: text[-ERROR_SIZE_MAX:]
    if isinstance(kind, Text):
        return partial(_text_of, name, kind)
    if isinstance(kind, Real):  # protobuf has one type for both, and readers should see 4, not 4.0
        return lambda value: int(value) if value.is_integer() and abs(value) < 2**53 else value
    return lambda value: value


def _list_of(name: str, count_max: int, convert: Callable[[Any], Any], values: Any) -> list[Any]:
    if len(values) > count_max:
        raise BadField(f"{name}: must have at most {count_max} items, got {len(values)}")
    return [convert(one) for one in values]


def _text_of(name: str, kind: Text, text: str) -> str:
    """The node checks it as well, but a text of megabytes should not be copied to get there."""
    if len(text) > max(kind.size_max, KIB):
        raise BadField(f"{name}: must be {kind.allowed()}")
    return text


def _id_of(name: str, text: str) -> bytes:
    if len(text) <= _ID_LENGTH_MAX:
        with suppress(ValueError):
            return UUID(text).bytes
    raise BadField(f"{name}: must be a UUID, got {text[:_ID_LENGTH_MAX]!r}")


# --- to clients ----------------------------------------------------------------------------------


def message_of(value: Any) -> Any:
    """The message for a reply or a record of one."""
    shape: Any = type(value)
    found = class_of(name_of(shape))()
    for put, field in zip(_writers(shape), value, strict=True):
        if field is not None:
            put(found, field)
    return found


def batch_message_of(row: Message, reply_name: str, answers: list[Any]) -> Any:
    """The message for the answers to a batch."""
    found = class_of(reply_name)()
    for accepted, fields in answers:
        answer = found.answers.add()
        part, shape = (answer.reply, row.member) if accepted else (answer.refusal, Refusal)
        assert shape is not None, row
        part.CopyFrom(message_of(revive(shape, fields)))
    return found


@cache
def _writers(shape: Any) -> list[Callable[[Any, Any], None]]:
    return [_writer(name, kind) for name, kind in kinds_of(shape).items()]


def _writer(name: str, kind: Kind) -> Callable[[Any, Any], None]:
    if isinstance(kind, Maybe):
        kind = kind.inner
    if isinstance(kind, Record):
        return lambda message, value: getattr(message, name).CopyFrom(_item_of(kind)(value))
    if isinstance(kind, ListOf):
        convert = _item_of(kind.inner)
        return lambda message, values: getattr(message, name).extend(map(convert, values))
    if isinstance(kind, MapOf):
        return lambda message, value: getattr(message, name).update(value)
    convert = _item_of(kind)
    return lambda message, value: setattr(message, name, convert(value))


def _item_of(kind: Kind) -> Callable[[Any], Any]:
    if isinstance(kind, Record):
        return lambda fields: message_of(  # inside a command, a record may be a plain list
            kind.shape(*fields) if type(fields) is list else fields
        )
    if isinstance(kind, NodeAddress):
        return lambda pair: class_of(PAIR.name)(node_id=pair[0], address=pair[1])
    if isinstance(kind, Id):
        return lambda data: str(UUID(bytes=data))
    return lambda value: value
