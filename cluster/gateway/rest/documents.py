"""Messages and replies as JSON objects, made from the registry."""

from __future__ import annotations

import json
from collections.abc import Mapping
from functools import cache
from typing import Any

import msgspec

from cluster.gateway.http.problem import problem_from
from cluster.gateway.rest.contents import content_text, read_content, read_payload
from cluster.gateway.rest.fields import (
    TERM_FIELDS,
    TERMS,
    Field,
    fields_of,
    rename_aliases,
    shown_terms,
    take_terms,
)
from taskq.app.arguments import CONTENT_TYPE_BYTES
from taskq.client.display.notation import REST, converted, name_in
from taskq.errors import Refusal, as_exception
from taskq.fields import (
    Content,
    Kind,
    ListOf,
    Maybe,
    Payload,
    Record,
    TermTexts,
    core_of,
    kinds_of,
    record_in,
)
from taskq.limits import HIDE_ARGS_HEADER
from taskq.messages import sealed
from taskq.messages.flow import PutLimit
from taskq.messages.output import Entry, LogLine
from taskq.messages.steps import GRAPH_NAME, Step
from taskq.primitives.slices import Steps, finish
from taskq.results import BatchReply, Cause, ClaimedTask, TaskDetails
from taskq.text.rate import parse_rate
from taskq.text.waiting_text import waiting_text
from taskq.typed.codec import CONTENT_TYPE_HEADER, codec_of
from taskq.workflows.plan import reading
from taskq.workflows.shown.undos import entry_document

# Far more than any message has.
_NAME_COUNT_MAX = 200
RATE_LENGTH_MAX = 40
# The property that a reply has if its payload, result or value is encrypted.
ENCRYPTED = "encrypted"
# Records whose content is text, and not a value of JSON.
_TEXTS = (Entry, LogLine)


def is_content(kind: Kind) -> bool:
    """Whether a field is the payload or the result of a task, or a value of a map."""
    return isinstance(core_of(kind), Content)


@cache
def makes_task(shape: type) -> bool:
    """Whether a request has a payload, which may be given as `args` and `kwargs`."""
    return any(isinstance(kind, Payload) for kind in kinds_of(shape).values())


@cache
def fields_by_name(shape: type) -> dict[str, Field]:
    """The fields of a message or reply by their names in JSON, except contents, records and
    terms."""
    wanted = kinds_of(shape).keys() - dict(_special(shape))
    return {field.name: field for field in fields_of(shape, frozenset(wanted))}


# --- replies --------------------------------------------------------------------------------------


def reply_text(reply: Any, *, as_bytes: bool = False, **more: Any) -> Steps[bytes]:
    """The JSON object for a reply, or a record of one, with `more` properties."""
    document = converted(reply, REST)
    for name, kind in _special(reply.__class__):
        value = document.pop(name)
        if isinstance(kind, Content):
            if type(reply) is Step and not as_bytes:
                undo_entry = entry_document(reply.kind, reply.name, value)
                if undo_entry is not None:
                    document[name] = undo_entry
                    continue
            if sealed.key_id_of(value):
                document[ENCRYPTED] = True
            elif type(reply) in _TEXTS and not as_bytes:
                document[name] = value.decode("utf-8", "replace")
                continue
            shown, text = yield from content_text(name, value, _headers(reply), as_bytes=as_bytes)
            document[shown] = msgspec.Raw(text)
        elif isinstance(kind, Record):
            document[name] = []
            for one in value:
                said = {"text": waiting_text(one, reply.wall_ms)} if kind.shape is Cause else {}
                text = yield from reply_text(one, as_bytes=as_bytes, **said)
                document[name].append(msgspec.Raw(text))
                yield
        else:
            document[name] = shown_terms(value)
    if type(reply) is ClaimedTask:
        document["claim"] = f"{document['task_id']}.{reply.token}"
    return msgspec.json.encode(document | more)


def _headers(reply: Any) -> Mapping[str, str]:
    """The headers that say how the contents of a reply are encoded."""
    if type(reply) is Step:
        # The beginning of a value may be another value.
        is_cut = len(reply.value or b"") < reply.size
        content_type = CONTENT_TYPE_BYTES if is_cut else reply.content_type
        return {CONTENT_TYPE_HEADER: content_type} if content_type else {}
    return getattr(reply.tasks[0] if type(reply) is TaskDetails else reply, "headers", {})


def write_reply(reply: Any, *, as_bytes: bool = False) -> dict[str, Any]:
    """As `reply_text`, at once and as an object. For replies that are known to be short."""
    document: dict[str, Any] = json.loads(finish(reply_text(reply, as_bytes=as_bytes)))
    return document


@cache
def _special(shape: type) -> list[tuple[str, Kind]]:
    """The fields that are contents, records or terms."""
    kinds = ((name, core_of(kind)) for name, kind in kinds_of(shape).items())
    return [(name, kind) for name, kind in kinds if isinstance(kind, Content | Record | TermTexts)]


def answers_text(reply: BatchReply, member: Any) -> Steps[bytes]:
    """One answer for each member of a batch, in order: its reply as a `member`, or the error."""
    answers = []
    for accepted, fields in reply.answers:
        if accepted:
            answers.append({"ok": True, **converted(member(*fields[: len(member._fields)]), REST)})
        else:
            problem = problem_from(as_exception(Refusal(*fields)))
            answers.append({"ok": False, "error": problem.document()})
        yield
    return msgspec.json.encode({"answers": answers})


def only_answer(reply: BatchReply) -> Any:
    """The fields of the answer to a batch of one. Raises Problem if it was refused."""
    accepted, fields = reply.answers[0]
    if not accepted:
        raise problem_from(as_exception(Refusal(*fields)))
    return fields


# --- requests -------------------------------------------------------------------------------------


def read_command(shape: type, given: Mapping[str, Any], fixed: Mapping[str, Any]) -> Any:
    """As `command_of`, at once."""
    return finish(command_of(shape, given, fixed))


def command_of(shape: type, given: Mapping[str, Any], fixed: Mapping[str, Any]) -> Steps[Any]:
    """A command made of the properties of a request. `fixed`: fields that are known already, by
    their names in the message. Raises ValueError that names what is wrong."""
    fields = fields_by_name(shape)
    if len(given) > _NAME_COUNT_MAX:
        raise ValueError(f"too many fields; the fields are: {', '.join(names_of(shape, fixed))}")
    given = {name: one for name, one in given.items() if not _is_unset(fields.get(name), one)}
    values = {**fixed, **_take_task(shape, given), **_take_rate(shape, given)}
    for name, kind in kinds_of(shape).items():
        if name in values:
            continue
        inner = record_in(kind)
        if is_content(kind):
            if (content := read_content(name, given)) is not None:
                values[name] = content
        elif inner is not None and (members := given.pop(name, None)) is not None:
            values[name] = yield from _records(name, inner, members, kind)
    for name, value in given.items():
        field = fields.get(name)
        if field is None or field.field in fixed:
            known = ", ".join(names_of(shape, fixed)) or "none"
            raise ValueError(f"{name[:60]}: unknown field; the fields are: {known}")
        values[field.field] = field.read(value)
    for name, kind in kinds_of(shape).items():
        if name in values or name in shape._field_defaults:  # type: ignore[attr-defined]
            continue
        if not isinstance(kind, Maybe):
            raise ValueError(f"{name_in(REST, shape, name)}: is required")
        values[name] = None
    if values.get("task", values.get("name")) == GRAPH_NAME and makes_task(shape):
        codec = codec_of(values["headers"].get(CONTENT_TYPE_HEADER))
        yield from reading(values["payload"], codec, values["queue"])
        if HIDE_ARGS_HEADER.encode() in values["payload"]:  # a part has it, at any depth
            values["headers"].setdefault(HIDE_ARGS_HEADER, "yes")
    return shape(**values)


def _is_unset(field: Field | None, value: Any) -> bool:
    """null stands for a field that is left out, unless it means something else there."""
    if value is not None or field is None:
        return False
    return field.default is None or not isinstance(field.kind, Maybe)


def _take_task(shape: type, given: dict[str, Any]) -> dict[str, Any]:
    """Takes the fields of a new task out of `given` that are made of several properties."""
    if not makes_task(shape):
        return {}
    rename_aliases(given, fields_by_name(shape))
    headers = dict(fields_by_name(shape)["headers"].read(given.pop("headers", {})))
    values = {"headers": headers, "payload": read_payload(given, headers)}
    return {**values, TERMS: take_terms(given)} if TERMS in kinds_of(shape) else values


def _take_rate(shape: type, given: dict[str, Any]) -> dict[str, Any]:
    """Takes a rate out of `given` that is written with its period: "500/m"."""
    if shape is not PutLimit or not isinstance(given.get("rate"), str):
        return {}
    if "period" in given:
        raise ValueError("period: cannot be combined with a rate such as 500/m")
    if len(given["rate"]) > RATE_LENGTH_MAX:
        raise ValueError("rate: must be a number, or a string such as 500/m")
    rate, period_ms = parse_rate(given.pop("rate"))
    return {"rate": rate, "period_ms": period_ms}


def _records(name: str, shape: type, value: Any, kind: Kind) -> Steps[Any]:
    if not isinstance(kind, ListOf):
        return (yield from _record(name, shape, value))
    if not isinstance(value, list) or not kind.count_min <= len(value) <= kind.count_max:
        raise ValueError(
            f"{name}: must be an array of {kind.count_min} to {kind.count_max} objects"
        )
    found = []
    for place, member in enumerate(value):
        found.append((yield from _record(f"{name}[{place}]", shape, member)))
        yield
    return found


def _record(name: str, shape: type, value: Any) -> Steps[Any]:
    if not isinstance(value, dict):
        raise ValueError(f"{name}: must be an object")
    try:
        return (yield from command_of(shape, value, {}))
    except ValueError as error:
        raise ValueError(f"{name}.{error}") from None


def names_of(shape: type, fixed: Mapping[str, Any]) -> list[str]:
    """What the properties of a request may be called."""
    names = [one.name for one in fields_by_name(shape).values() if one.field not in fixed]
    for name, kind in kinds_of(shape).items():
        if record_in(kind) is not None:
            names.append(name)
        elif is_content(kind) and name not in fixed:
            names += [name, f"{name}_base64"]
        elif isinstance(kind, TermTexts):
            names += TERM_FIELDS
    return names + (["args", "kwargs"] if makes_task(shape) else [])
