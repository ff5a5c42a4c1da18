"""Renders `taskq.proto`, from which gRPC clients in any language are generated."""

from collections.abc import Iterator
from itertools import groupby

from cluster.gateway.grpc.schema import (
    PACKAGE,
    SERVICE,
    STATE,
    WORK_CALL,
    Call,
    ProtoField,
    Shape,
    calls,
    shapes,
    states,
)

HEAD = """\
// taskq over gRPC. Generated from the registry of commands.
//
// Fields that end with _wall_ms are Unix time in milliseconds, other _ms are durations. Ids are
// UUIDs as text. An API key goes into the metadata: "authorization: Bearer KEY". A refusal has its
// code word in the trailing metadata "taskq-error", and in "retry-after-ms" when to try again.
"""


def render() -> str:
    """The whole file."""
    parts = [HEAD, 'syntax = "proto3";\n', f"package {PACKAGE};\n", _service(), _enum()]
    return "\n".join([*parts, *map(_message, shapes())])


def _service() -> str:
    lines = [f"service {SERVICE} {{"]
    for call in calls():
        lines += [*_comment(call.text, "  "), _rpc(call, ""), ""]
    lines += [*_comment(WORK_CALL.text, "  "), _rpc(WORK_CALL, "stream "), "}", ""]
    return "\n".join(lines)


def _rpc(call: Call, stream: str) -> str:
    return f"  rpc {call.name}({stream}{call.request}) returns ({stream}{call.reply});"


def _enum() -> str:
    values = [f"  {name} = {number};" for name, number in states().items()]
    return "\n".join([f"enum {STATE} {{", *values, "}", ""])


def _message(shape: Shape) -> str:
    lines = [*_comment(shape.text, ""), f"message {shape.name} {{"]
    for oneof, fields in groupby(shape.fields, lambda field: field.oneof):
        if oneof:
            lines += [f"  oneof {oneof} {{", *(_field(one, "    ") for one in fields), "  }"]
        else:
            lines += [_field(one, "  ") for one in fields]
    return "\n".join([*lines, "}", ""])


def _field(field: ProtoField, indent: str) -> str:
    type_ = f"map<string, {field.type}>" if field.rule == "map" else field.type
    rule = f"{field.rule} " if field.rule in ("optional", "repeated") else ""
    note = f"  // {field.text}" if field.text else ""
    return f"{indent}{rule}{type_} {field.name} = {field.number};{note}"


def _comment(text: str, indent: str) -> Iterator[str]:
    for line in text.splitlines():
        yield f"{indent}// {line}".rstrip()
