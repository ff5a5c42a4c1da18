"""Converts JSON requests to commands, and replies to JSON, for the REST API.

Commands and replies are named tuples. The class of such a tuple is called its shape. Each field has
a kind, which describes its type and limits (see `taskq.fields`). `fields.py` converts the ordinary
fields. This module adds three special kinds:

- Contents: payloads, results and other values that are stored as bytes.
- Records: named tuples that are nested in a command or reply.
- Terms: a task's further options, such as `unique`, which are stored as one map of strings.

Functions that return `Steps` are generators, which yield wherever the work may be paused.
"""

import json
from collections.abc import Mapping
from functools import cache
from typing import Any

import msgspec
from starlette.responses import Response

from cluster.gateway.http.problem import (
    BATCH_FAILED,
    BATCH_FAILED_STATUS,
    JSON_TYPE,
    PROBLEM_TYPE,
    Problem,
    problem_from,
)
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
from taskq.client.submitting.marks import MARK_NAMES, marked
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
from taskq.messages.terms import default_retries
from taskq.primitives.slices import Steps, finish
from taskq.results import BatchReply, Cause, ClaimedTask, TaskDetails
from taskq.text.rate import parse_new_rate
from taskq.text.waiting_text import waiting_text
from taskq.typed.codec import CONTENT_TYPE_HEADER, codec_of
from taskq.workflows.plan import reading
from taskq.workflows.shown.undos import entry_document

# The maximum number of properties in one object of a request. No command has nearly this many
# fields.
_NAME_COUNT_MAX = 200
RATE_LENGTH_MAX = 40
# The property that a reply has if its payload, result or value is encrypted.
ENCRYPTED = "encrypted"
# The records whose content is plain text rather than JSON.
_TEXTS = (Entry, LogLine)


def is_content(kind: Kind) -> bool:
    """Returns whether a field holds a task's payload or result, or another stored value."""
    return isinstance(core_of(kind), Content)


@cache
def makes_task(shape: type) -> bool:
    """Returns whether a command has a payload, which may be given as `args` and `kwargs`."""
    return any(isinstance(kind, Payload) for kind in kinds_of(shape).values())


@cache
def fields_by_name(shape: type) -> dict[str, Field]:
    """Returns the ordinary fields of a command or reply, by their JSON names.

    Contents, records and terms are left out.
    """
    wanted = kinds_of(shape).keys() - dict(_special_fields(shape))
    return {field.name: field for field in fields_of(shape, frozenset(wanted))}


# --- replies --------------------------------------------------------------------------------------


def reply_text(reply: Any, *, as_bytes: bool = False, **extra: Any) -> Steps[bytes]:
    """Encodes a reply or a record as a JSON object, and adds the properties in `extra`.

    If `as_bytes` is true, contents are always shown as Base64.
    """
    document = converted(reply, REST)
    for name, kind in _special_fields(reply.__class__):
        value = document.pop(name)
        if isinstance(kind, Content):
            # A workflow stores its rollback actions ("undos") in special steps, whose values have
            # their own JSON form. `entry_document` returns None for all other steps.
            if type(reply) is Step and not as_bytes:
                undo_entry = entry_document(reply.kind, reply.name, value)
                if undo_entry is not None:
                    document[name] = undo_entry
                    continue
            if sealed.key_id_of(value):  # only an encrypted value has a key id
                document[ENCRYPTED] = True
            elif type(reply) in _TEXTS and not as_bytes:
                document[name] = value.decode("utf-8", "replace")
                continue
            property_name, text = yield from content_text(
                name, value, _headers(reply), as_bytes=as_bytes
            )
            document[property_name] = msgspec.Raw(text)
        elif isinstance(kind, Record):  # in a reply, such a field is a list of records
            document[name] = []
            for record in value:
                explanation = {}
                if kind.shape is Cause:  # the reason why a task waits
                    explanation["text"] = waiting_text(record, reply.wall_ms)
                text = yield from reply_text(record, as_bytes=as_bytes, **explanation)
                document[name].append(msgspec.Raw(text))
                yield
        else:  # the field holds terms
            document[name] = shown_terms(value)
    if type(reply) is ClaimedTask:
        # The worker puts this value into the URLs with which it reports on the task.
        document["claim"] = f"{document['task_id']}.{reply.token}"
    return msgspec.json.encode(document | extra)


def _headers(reply: Any) -> Mapping[str, str]:
    """Returns the headers that say how the contents of a reply are encoded."""
    if type(reply) is Step:
        # Show a truncated value as bytes. As JSON, 12345 cut to 123 would look valid but be wrong.
        is_cut = len(reply.value or b"") < reply.size
        content_type = CONTENT_TYPE_BYTES if is_cut else reply.content_type
        return {CONTENT_TYPE_HEADER: content_type} if content_type else {}
    owner = reply.tasks[0] if type(reply) is TaskDetails else reply
    return getattr(owner, "headers", {})


def write_reply(reply: Any, *, as_bytes: bool = False) -> dict[str, Any]:
    """Returns the JSON object for a reply, as a dictionary.

    This does not pause, so use it only for replies that are known to be short.
    """
    document: dict[str, Any] = json.loads(finish(reply_text(reply, as_bytes=as_bytes)))
    return document


@cache
def _special_fields(shape: type) -> list[tuple[str, Kind]]:
    """Returns the names and kinds of the fields that are contents, records or terms."""
    kinds = ((name, core_of(kind)) for name, kind in kinds_of(shape).items())
    return [(name, kind) for name, kind in kinds if isinstance(kind, Content | Record | TermTexts)]


def batch_response(reply: BatchReply, success_shape: Any, *, submits: bool) -> Steps[Response]:
    """Returns the response to a batch, with one answer for each member, in order.

    If the batch `submits` tasks, any refused member makes the response an error. Otherwise a caller
    that checks only the status would lose that task.
    """
    answers: list[dict[str, Any]] = []
    for accepted, fields in reply.answers:
        if accepted:
            # Ignore any trailing fields that `success_shape` does not have.
            answer = success_shape(*fields[: len(success_shape._fields)])
            answers.append({"ok": True, **converted(answer, REST)})
        else:
            problem = problem_from(as_exception(Refusal(*fields)))
            answers.append({"ok": False, "error": problem.document()})
        yield
    errors = [answer["error"] for answer in answers if not answer["ok"]]
    if not (submits and errors):
        return Response(msgspec.json.encode({"answers": answers}), media_type=JSON_TYPE)
    detail = f"{len(errors)} of {len(answers)} submits failed; the first: {errors[0]['detail']}"
    document = Problem(BATCH_FAILED_STATUS, BATCH_FAILED, detail).document()
    text = msgspec.json.encode({**document, "answers": answers})
    return Response(text, BATCH_FAILED_STATUS, media_type=PROBLEM_TYPE)


def only_answer(reply: BatchReply) -> Any:
    """Returns the fields of the answer to a batch with a single member.

    Raises Problem if that member was refused.
    """
    accepted, fields = reply.answers[0]
    if not accepted:
        raise problem_from(as_exception(Refusal(*fields)))
    return fields


# --- requests -------------------------------------------------------------------------------------


def read_command(shape: type, properties: Mapping[str, Any], fixed: Mapping[str, Any]) -> Any:
    """Builds a command like `command_of`, but without pausing."""
    return finish(command_of(shape, properties, fixed))


def command_of(shape: type, properties: Mapping[str, Any], fixed: Mapping[str, Any]) -> Steps[Any]:
    """Builds a command of the class `shape` from the JSON properties of a request.

    `fixed` holds fields that are already known, for example from the URL. Its keys are the field
    names of the command. Raises ValueError with a message that names the invalid property.
    """
    fields = fields_by_name(shape)
    if len(properties) > _NAME_COUNT_MAX:
        raise ValueError(f"too many fields; the fields are: {', '.join(names_of(shape, fixed))}")
    properties = {
        name: value for name, value in properties.items() if not _is_unset(fields.get(name), value)
    }
    passed = _options_in(shape, properties)
    values = {**fixed, **_take_task(shape, properties), **_take_rate(shape, properties)}
    # Read the contents and the nested records.
    for name, kind in kinds_of(shape).items():
        if name in values:
            continue
        record_shape = record_in(kind)
        if is_content(kind):
            content = read_content(name, properties)
            if content is not None:
                values[name] = content
        elif record_shape is not None:
            members = properties.pop(name, None)
            if members is not None:
                values[name] = yield from _records(name, record_shape, members, kind)
    # All remaining properties must be ordinary fields.
    for name, value in properties.items():
        field = fields.get(name)
        if field is None or field.field in fixed:
            known = ", ".join(names_of(shape, fixed)) or "none"
            raise ValueError(f"{name[:60]}: unknown field; the fields are: {known}")
        values[field.field] = field.read(value)
    # Check that no required field is missing.
    for name, kind in kinds_of(shape).items():
        if name in values or name in shape._field_defaults:  # type: ignore[attr-defined]
            continue
        if not isinstance(kind, Maybe):
            raise ValueError(f"{name_in(REST, shape, name)}: is required")
        values[name] = None
    # In a schedule, the task's name is in the field `task`. In other commands, it is in `name`.
    task_name = values.get("task", values.get("name"))
    if task_name == GRAPH_NAME and makes_task(shape):
        yield from _check_graph(values)
    # An option may be set to its default, so record it before the task gets its function's options.
    return marked(shape(**values), passed) if passed else shape(**values)


def _options_in(shape: type, properties: dict[str, Any]) -> list[str]:
    """Returns the options that a new task sets. This renames any aliases in `properties`."""
    if not makes_task(shape):
        return []
    rename_aliases(properties, fields_by_name(shape))
    return [name for name in MARK_NAMES.intersection(properties) if properties[name] is not None]


def _check_graph(values: dict[str, Any]) -> Steps[None]:
    """Validates the payload of a task that runs a graph of other tasks.

    A task can have a header that hides its arguments from viewers. The graph's payload contains the
    arguments of all its tasks. So if any of them has that header, the graph gets the header too.
    """
    codec = codec_of(values["headers"].get(CONTENT_TYPE_HEADER))
    yield from reading(values["payload"], codec, values["queue"], is_stored=False)
    if HIDE_ARGS_HEADER.encode() in values["payload"]:
        values["headers"].setdefault(HIDE_ARGS_HEADER, "yes")


def _is_unset(field: Field | None, value: object) -> bool:
    """Returns whether a value is a null that stands for an omitted field.

    A null counts as omitted, with one exception. If the field is nullable (`Maybe`) and has a
    default other than None, a null overrides that default.
    """
    if value is not None or field is None:
        return False
    null_overrides_default = field.default is not None and isinstance(field.kind, Maybe)
    return not null_overrides_default


def _take_task(shape: type, properties: dict[str, Any]) -> dict[str, Any]:
    """Removes a new task's headers, payload and terms from `properties`, and returns them."""
    if not makes_task(shape):
        return {}
    headers = dict(fields_by_name(shape)["headers"].read(properties.pop("headers", {})))
    values: dict[str, Any] = {"headers": headers, "payload": read_payload(properties, headers)}
    if TERMS in kinds_of(shape):
        values[TERMS] = take_terms(properties)
        if values[TERMS] and properties.get("max_retries") is None:
            properties["max_retries"] = default_retries(values[TERMS])
    return values


def _take_rate(shape: type, properties: dict[str, Any]) -> dict[str, Any]:
    """Removes a rate such as "500/m" from `properties`, and returns its count and period."""
    if shape is not PutLimit or not isinstance(properties.get("rate"), str):
        return {}
    if "period" in properties:
        raise ValueError("period: cannot be combined with a rate such as 500/m")
    if len(properties["rate"]) > RATE_LENGTH_MAX:
        raise ValueError("rate: must be a number, or a string such as 500/m")
    rate, period_ms = parse_new_rate(properties.pop("rate"))
    return {"rate": rate, "period_ms": period_ms}


def _records(name: str, shape: type, value: Any, kind: Kind) -> Steps[Any]:
    """Reads the property `name` as one record, or as a list of records if `kind` is a list."""
    if not isinstance(kind, ListOf):
        return (yield from _record(name, shape, value))
    if not isinstance(value, list) or not kind.count_min <= len(value) <= kind.count_max:
        raise ValueError(
            f"{name}: must be an array of {kind.count_min} to {kind.count_max} objects"
        )
    records = []
    for index, member in enumerate(value):
        records.append((yield from _record(f"{name}[{index}]", shape, member)))
        yield
    return records


def _record(name: str, shape: type, value: Any) -> Steps[Any]:
    if not isinstance(value, dict):
        raise ValueError(f"{name}: must be an object")
    try:
        return (yield from command_of(shape, value, {}))
    except ValueError as error:
        raise ValueError(f"{name}.{error}") from None


def names_of(shape: type, fixed: Mapping[str, Any]) -> list[str]:
    """Returns the names of the properties that a request may have."""
    names = [field.name for field in fields_by_name(shape).values() if field.field not in fixed]
    for name, kind in kinds_of(shape).items():
        if record_in(kind) is not None:
            names.append(name)
        elif is_content(kind) and name not in fixed:
            names += [name, f"{name}_base64"]
        elif isinstance(kind, TermTexts):
            names += TERM_FIELDS
    if makes_task(shape):
        names += ["args", "kwargs"]
    return names
