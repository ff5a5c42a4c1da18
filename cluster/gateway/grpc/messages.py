"""Builds the protobuf message classes, and converts between them and taskq's own messages.

The classes are built from `schema.py` when the gateway starts, so there is no generated code. They
are registered in `POOL`, from which the reflection service describes the API.

taskq's own commands and replies are named tuples, and a tuple nested in one is called a record.
Each field has a kind, which describes the field's type and limits (see `taskq.fields`).
"""

from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from typing import Any
from uuid import UUID

from google.protobuf.descriptor_pb2 import (
    DescriptorProto,
    FieldDescriptorProto,
    FileDescriptorProto,
)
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
from taskq.client.submitting.marks import OPTION_OF_FIELD, marked
from taskq.commands import SubmitTask
from taskq.errors import ErrorCode, InvalidRequest, Refusal
from taskq.fields import Id, Kind, ListOf, MapOf, Maybe, NodeAddress, Real, Record, Text, kinds_of
from taskq.limits import ERROR_SIZE_MAX, FRAME_SIZE_MAX, KIB
from taskq.messages.flow import NewTask
from taskq.messages.schedules import PutSchedule
from taskq.messages.terms import default_retries
from taskq.protocol.revive import revive
from taskq.registry import Message

FILE = "taskq.proto"
# No valid way of writing a UUID is this long. Longer texts are refused without parsing, because the
# parser copies its input several times.
_ID_LENGTH_MAX = 60
# The kind of a text field that is limited only by the size of the whole message.
_UNLIMITED_TEXT = Text(FRAME_SIZE_MAX)
_SCALARS = {
    "string": FieldDescriptorProto.TYPE_STRING,
    "bytes": FieldDescriptorProto.TYPE_BYTES,
    "bool": FieldDescriptorProto.TYPE_BOOL,
    "double": FieldDescriptorProto.TYPE_DOUBLE,
    "int32": FieldDescriptorProto.TYPE_INT32,
    "int64": FieldDescriptorProto.TYPE_INT64,
}


class BadField(InvalidRequest):
    """Raised when a field has an invalid value.

    The message names the field.
    """

    def __init__(self, text: str) -> None:
        super().__init__(ErrorCode.INVALID_REQUEST, text)


def describe() -> FileDescriptorProto:
    """Returns the whole schema as a protobuf file descriptor."""
    file = FileDescriptorProto(name=FILE, package=PACKAGE, syntax="proto3")
    enum = file.enum_type.add(name=STATE)
    for name, number in states().items():
        enum.value.add(name=name, number=number)
    for definition in shapes():
        _describe_message(file.message_type.add(name=definition.name), definition)
    service = file.service.add(name=SERVICE)
    for call in [*calls(), WORK_CALL]:
        method = service.method.add(
            name=call.name,
            input_type=f".{PACKAGE}.{call.request}",
            output_type=f".{PACKAGE}.{call.reply}",
        )
        if call is WORK_CALL:
            method.client_streaming = True
            method.server_streaming = True
    return file


def _describe_message(message: DescriptorProto, definition: Shape) -> None:
    """Adds the fields of a message's `definition` to the descriptor `message`."""
    oneof_names = dict.fromkeys(_oneofs_of(definition))  # without duplicates
    oneofs = {name: index for index, name in enumerate(oneof_names)}
    for name in oneofs:
        message.oneof_decl.add(name=name)
    for field in definition.fields:
        descriptor = message.field.add(name=field.name, number=field.number)
        descriptor.label = descriptor.LABEL_OPTIONAL
        if field.rule == "repeated":
            descriptor.label = descriptor.LABEL_REPEATED
        if field.rule == "map":
            _describe_map(message, descriptor, definition, field)
            continue
        _set_type(descriptor, field.type)
        if field.oneof:
            descriptor.oneof_index = oneofs[field.oneof]
    for field, descriptor in zip(definition.fields, message.field, strict=True):
        # proto3 puts each optional field into its own oneof, which must follow the real oneofs.
        if field.rule == "optional":
            descriptor.proto3_optional = True
            descriptor.oneof_index = len(message.oneof_decl)
            message.oneof_decl.add(name=f"_{field.name}")


def _oneofs_of(definition: Shape) -> list[str]:
    return [field.oneof for field in definition.fields if field.oneof]


def _describe_map(
    message: DescriptorProto, descriptor: FieldDescriptorProto, definition: Shape, field: ProtoField
) -> None:
    """Describes a map field the way protobuf does, as a list of nested key-value messages."""
    name = "".join(part.capitalize() for part in field.name.split("_")) + "Entry"
    entry = message.nested_type.add(name=name)
    entry.options.map_entry = True
    for number, part_name, type_ in ((1, "key", "string"), (2, "value", field.type)):
        part = entry.field.add(name=part_name, number=number, label=descriptor.LABEL_OPTIONAL)
        _set_type(part, type_)
    descriptor.label = descriptor.LABEL_REPEATED
    descriptor.type = descriptor.TYPE_MESSAGE
    descriptor.type_name = f".{PACKAGE}.{definition.name}.{name}"


def _set_type(descriptor: FieldDescriptorProto, type_: str) -> None:
    if type_ in _SCALARS:
        descriptor.type = _SCALARS[type_]
        return
    descriptor.type = descriptor.TYPE_ENUM if type_ == STATE else descriptor.TYPE_MESSAGE
    descriptor.type_name = f".{PACKAGE}.{type_}"


POOL = DescriptorPool()
POOL.Add(describe())


@cache
def class_of(name: str) -> Any:
    """Returns the protobuf class of the message with this name."""
    return GetMessageClass(POOL.FindMessageTypeByName(f"{PACKAGE}.{name}"))


# --- from clients --------------------------------------------------------------------------------


def command_of(tuple_class: Any, message: Any) -> Any:
    """Converts a protobuf message to a command of the class `tuple_class`.

    Raises BadField if a value is invalid.
    """
    command = tuple_class(*[read(message) for read in _readers(tuple_class)])
    if tuple_class not in (SubmitTask, NewTask, PutSchedule):
        return command
    fields = list(filter(message.HasField, OPTION_OF_FIELD))
    terms = getattr(command, "terms", None)
    if terms and "max_retries" not in fields:
        command = command._replace(max_retries=default_retries(terms))
    # A field that is set to its default looks omitted, and would get the function's option.
    defaults = SubmitTask._field_defaults
    passed = [OPTION_OF_FIELD[name] for name in fields if getattr(command, name) == defaults[name]]
    return marked(command, passed) if passed else command


@cache
def _readers(tuple_class: Any) -> list[Callable[[Any], Any]]:
    """Returns, for each field of the class, a function that reads the field from a message."""
    fields = class_of(name_of(tuple_class)).DESCRIPTOR.fields_by_name
    defaults = tuple_class._field_defaults
    return [
        _reader(name, kind, defaults.get(name), has_presence=fields[name].has_presence)
        for name, kind in kinds_of(tuple_class).items()
    ]


def _reader(name: str, kind: Kind, default: Any, *, has_presence: bool) -> Callable[[Any], Any]:
    """Returns a function that reads the field `name` from a protobuf message.

    `has_presence` says whether protobuf can distinguish an omitted value from zero in this field.
    """
    convert = _from_protobuf(name, kind)

    def read_or_default(message: Any) -> Any:
        if message.HasField(name):
            return convert(getattr(message, name))
        return default

    if has_presence:
        return read_or_default
    return lambda message: convert(getattr(message, name))


def _from_protobuf(name: str, kind: Kind) -> Callable[[Any], Any]:
    """Returns the function that converts the protobuf value of the field `name`."""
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
    if name == "error" and kind == _UNLIMITED_TEXT:
        # The cluster stores only the end of a long error text, so send only the end.
        return lambda text: text[-ERROR_SIZE_MAX:]
    if isinstance(kind, Text):
        return partial(_text_of, name, kind)
    if isinstance(kind, Real):
        return _int_if_whole
    return lambda value: value


def _int_if_whole(value: float) -> int | float:
    """Converts a whole number to an int, so that it is later shown as 4 rather than 4.0."""
    is_exact = abs(value) < 2**53  # a double can represent every integer in this range
    return int(value) if value.is_integer() and is_exact else value


def _list_of(name: str, count_max: int, convert: Callable[[Any], Any], values: Any) -> list[Any]:
    if len(values) > count_max:
        raise BadField(f"{name}: must have at most {count_max} items, got {len(values)}")
    return [convert(value) for value in values]


def _text_of(name: str, kind: Text, text: str) -> str:
    """Returns `text`, or raises BadField if it is far too long.

    The node enforces the exact limit. This rough check only avoids sending megabytes to the node.
    """
    rough_limit = max(kind.size_max, KIB)
    if len(text) > rough_limit:
        raise BadField(f"{name}: must be {kind.allowed()}")
    return text


def _id_of(name: str, text: str) -> bytes:
    if len(text) <= _ID_LENGTH_MAX:
        with suppress(ValueError):
            return UUID(text).bytes
    raise BadField(f"{name}: must be a UUID, got {text[:_ID_LENGTH_MAX]!r}")


# --- to clients ----------------------------------------------------------------------------------


def message_of(value: Any) -> Any:
    """Converts a reply, or a record inside a reply, to a protobuf message."""
    tuple_class: Any = type(value)
    message = class_of(name_of(tuple_class))()
    for write, field in zip(_writers(tuple_class), value, strict=True):
        if field is not None:
            write(message, field)
    return message


def batch_message_of(row: Message, reply_name: str, answers: list[Any]) -> Any:
    """Converts the answers to a batch command to a protobuf message.

    `row` is the command's entry in `taskq.registry`. `row.member` is the class of a successful
    answer.
    """
    message = class_of(reply_name)()
    for accepted, fields in answers:
        answer = message.answers.add()
        if accepted:
            part = answer.reply
            tuple_class = row.member
        else:
            part = answer.refusal
            tuple_class = Refusal
        assert tuple_class is not None, row
        part.CopyFrom(message_of(revive(tuple_class, fields)))
    return message


@cache
def _writers(tuple_class: Any) -> list[Callable[[Any, Any], None]]:
    return [_writer(name, kind) for name, kind in kinds_of(tuple_class).items()]


def _writer(name: str, kind: Kind) -> Callable[[Any, Any], None]:
    """Returns a function that stores a value in the field `name` of a protobuf message."""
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
    """Returns the function that converts a single value of this kind for protobuf."""
    if isinstance(kind, Record):
        # Inside a command, a record may be a plain list. `kind.shape` is its named tuple class.
        return lambda fields: message_of(kind.shape(*fields) if type(fields) is list else fields)
    if isinstance(kind, NodeAddress):
        return lambda pair: class_of(PAIR.name)(node_id=pair[0], address=pair[1])
    if isinstance(kind, Id):
        return lambda data: str(UUID(bytes=data))
    return lambda value: value
