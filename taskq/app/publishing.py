"""What a worker publishes of its app's tasks. `taskq/catalogue/function.py` reads it."""

from __future__ import annotations

import inspect
import json
import linecache
import logging
from collections.abc import Iterator
from contextlib import suppress
from datetime import date, time, timedelta
from enum import Enum
from hashlib import sha256
from inspect import Parameter
from types import CodeType, FunctionType, ModuleType
from typing import Any
from uuid import UUID

from taskq.app.given_options import MADE_OF_ARGUMENTS
from taskq.app.signals import DeclaredType, Signal
from taskq.app.source_tree import real_name
from taskq.app.task import Task
from taskq.app.values import Value
from taskq.client import Client
from taskq.errors import ErrorCode, RequestRefused
from taskq.limits import BATCH_COUNT_MAX, MIB
from taskq.messages.catalogue import (
    DEFINITION_SIZE_MAX,
    SHARE_SIZE_MAX,
    Function,
    PublishFunctions,
    digest_only,
)
from taskq.messages.schedules import DeclareRelease
from taskq.primitives.exact import exact
from taskq.typed.annotations import Shapes
from taskq.typed.codec import JSON
from taskq.typed.decorators import innermost
from taskq.typed.scalars import Base64
from taskq.typed.schemas import ACCEPTS, Definitions, JsonSchema, any_of, is_scalar
from taskq.typed.shape import Shape
from taskq.typed.signature import CallShape
from taskq.typed.untyped import UNTYPED
from taskq.warning import warn_caller

_log = logging.getLogger("taskq.worker")

SUMMARY_LENGTH_MAX = 200
# Objects that are looked at in the search for the signals and values of one task.
_REACHED_COUNT_MAX = 500
# Defaults of these types hold no password.
_HARMLESS = (int, float, type(None), dict, Enum, date, time, timedelta, UUID)
_VARIADIC = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)


def publication(tasks: list[Task[..., Any]], release: DeclareRelease) -> PublishFunctions:
    """The command for the tasks of a release. A task that cannot be described is left out with a
    warning, because the worker must run it all the same."""
    functions: list[Function] = []
    size = 0
    for task in sorted(tasks, key=lambda one: one.name):
        try:
            definition = _definition_text(task)
        except Exception as error:  # noqa: BLE001 - annotations and defaults may raise anything
            _log.warning("The function %s is not published: %s", task.name, error)
            continue
        size += len(definition)
        if len(functions) == BATCH_COUNT_MAX or size > SHARE_SIZE_MAX:
            most = f"{BATCH_COUNT_MAX:,} functions of {SHARE_SIZE_MAX // MIB} MiB together"
            _log.warning("An app publishes at most %s; those from %s on are not.", most, task.name)
            break
        module = real_name(getattr(task.function, "__module__", None) or "")
        functions.append(Function(exact(task.queue), task.name, module, definition))
    shared = {
        name: one for name, one in release._asdict().items() if name in PublishFunctions._fields
    }
    content = release.version, release.fingerprint, release.imported, functions
    digest = sha256(repr(content).encode()).digest()
    return PublishFunctions(digest=digest, functions=functions, **shared)


def send_publication(client: Client, command: PublishFunctions) -> None:
    """Publishes once, unless the cluster has no catalogue yet. A refusal is a warning."""
    try:
        if client.call(digest_only(command)).wanted:
            client.call(command)
    except RequestRefused as error:
        if error.code != ErrorCode.UNKNOWN_MESSAGE:
            warn_caller(f"The cluster refused the functions of {command.app}: {error}")


def _definition_text(task: Task[..., Any]) -> bytes:
    """Options matter more than types, so large classes give way."""
    definition = definition_of(task)
    if len(text := JSON.encode(definition)) > DEFINITION_SIZE_MAX:
        if len(text := JSON.encode(definition | {"$defs": {}})) > DEFINITION_SIZE_MAX:
            raise ValueError(f"its definition has more than {DEFINITION_SIZE_MAX:,} bytes")
        _log.warning("The classes of %s are too large to be published and checked.", task.name)
    return text


def definition_of(task: Task[..., Any]) -> dict[str, Any]:
    """The options and types of a task, as JSON data."""
    arguments, hooks, definitions = task._arguments, task._app.hooks, Definitions()
    options, computed = task._settings.as_data()
    # Not the cached shapes: a start hook may yet define a class that an annotation names.
    call = task.rules.types.new_shape(JSON.key_types)
    is_secret = bool(options.get("hide_args") or arguments.encryption)
    parameters = call.parameters
    if task.rules.types.signature is None:
        parameters = [(Parameter("args", Parameter.VAR_POSITIONAL), UNTYPED)]
    described = [
        _argument(task, call, parameter, shape, definitions)
        | _default(task, parameter, shape, is_secret=is_secret)
        for parameter, shape in parameters
    ]
    text = inspect.cleandoc(getattr(innermost(task.function), "__doc__", None) or "")
    return {
        "summary": text.partition("\n")[0][:SUMMARY_LENGTH_MAX],
        "workflow": task.rules.workflow is not None,
        "options": options,
        "computed": computed,
        "submit_hook": bool(hooks.around_submit),
        "carry": hooks.carry.as_data(),
        "codec": "raw" if arguments.raw else arguments.codec.name,
        "encrypted": arguments.encryption is not None,
        "refuses_clear": bool(arguments.encryption and not arguments.encryption.accept_clear),
        "arguments": described,
        "result": {} if arguments.raw else call.result.schema(definitions),
        **_signals_and_values(task, definitions),
        "$defs": definitions.by_name,
    }


def _argument(
    task: Task[..., Any], call: CallShape, parameter: Parameter, shape: Shape, known: Definitions
) -> dict[str, Any]:
    is_raw = task._arguments.raw
    shape = Base64(bytes) if is_raw else shape
    found = {
        "name": parameter.name,
        "kind": parameter.kind.name.lower(),
        "required": parameter.default is parameter.empty and parameter.kind not in _VARIADIC,
        "schema": shape.schema(known) | ({ACCEPTS: {}} if call.is_hint(shape) else {}),
        "key_form": shape.key_form(),
    }
    if is_raw or task._arguments.codec is not JSON:
        shape.schema(own := Definitions())
        if own.depends_on_codec:
            is_bytes = isinstance(shape, Base64) and parameter.kind not in _VARIADIC
            found["binary"] = "whole" if is_bytes else "inside"
    return found


def _default(
    task: Task[..., Any], parameter: Parameter, shape: Shape, *, is_secret: bool
) -> dict[str, Any]:
    """A default as a unique key has it, or the note that it is withheld. One that no submit could
    give is no part of a key, and gets neither."""
    default = parameter.default
    if default is parameter.empty:
        return {}
    if is_secret or isinstance(default, bytes | bytearray):
        return {"default_withheld": True}
    if type(default) is object:
        return {}
    try:
        data = default if is_scalar(default) and not shape.converts else shape.write(default)
        is_simple = is_scalar(data) or data in ([], {}) or (shape.key_form() and type(data) is list)
        is_public = not _may_be_secret(task, parameter)
        if is_simple and is_public and len(json.dumps(data)) <= SUMMARY_LENGTH_MAX:
            return {"default": JSON.decode(JSON.encode(data))}
    except Exception as error:  # noqa: BLE001 - its class may raise anything
        _log.debug("The default of %s is not published: %s", parameter.name, error)
    return {"default_withheld": True}


def _may_be_secret(task: Task[..., Any], parameter: Parameter) -> bool:
    """Text that is not written in the function's file may be a password from the environment,
    unless a key names its parameter."""
    code = getattr(innermost(task.function), "__code__", None)
    source = "".join(linecache.getlines(code.co_filename)) if code else ""
    for option in MADE_OF_ARGUMENTS:
        names = task._settings.names_in(option, task._arguments)
        if parameter.name in (names or ()) or (names is None and not source):
            return False
    default = parameter.default
    texts = default if isinstance(default, list | tuple) else [default]
    return any(not isinstance(one, _HARMLESS) and str(one) not in source for one in texts)


def _signals_and_values(task: Task[..., Any], definitions: Definitions) -> dict[str, Any]:
    """Two of one name, of which the task may only send one, allow the types of both."""
    shapes = Shapes(JSON.key_types)
    found: dict[str, dict[str, JsonSchema]] = {"signals": {}, "answers": {}, "values": {}}

    def add(kind: str, name: str, declared: DeclaredType | None) -> None:
        if declared is not None:
            schema = shapes.of(declared.annotation).schema(definitions)
            found[kind][name] = any_of(found[kind].get(name, schema), schema)

    for one in _reached_from(innermost(task.function)):
        if issubclass(type(one), Value):
            add("values", one.name, one._type)
        elif task.rules.workflow is not None:
            add("signals", one.name, one._value)
            add("answers", one.name, one._answer)
    return found


def _reached_from(start: Any) -> Iterator[Any]:
    """The signals and values that a function names, or a function of its package that it names.
    Only `type` and `vars` are asked of other objects, which may be lazy proxies."""
    start = getattr(start, "__func__", start)
    functions, seen = [start] if type(start) is FunctionType else [], {id(start)}
    for function in functions:
        for one in _named_by(function):
            if id(one) in seen or len(seen) > _REACHED_COUNT_MAX:
                continue
            if issubclass(type(one), Signal | Value):
                seen.add(id(one))
                yield one
            elif type(one) is FunctionType and _package_of(one) == _package_of(start):
                seen.add(id(one))
                functions.append(one)


def _named_by(function: FunctionType) -> list[Any]:
    codes = [function.__code__]
    for code in codes:
        codes += [one for one in code.co_consts if type(one) is CodeType]
    names = list(dict.fromkeys(name for code in codes for name in code.co_names))
    found = [function.__globals__[name] for name in names if name in function.__globals__]
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # it is still empty
            found.append(cell.cell_contents)
    opened: set[int] = set()
    for one in found:  # as in `shop.signals.approved`, or `approvals.ask()`
        owner = one if issubclass(type(one), ModuleType | type) else type(one)
        if id(owner) not in opened:
            opened.add(id(owner))
            found += [vars(owner)[name] for name in names if name in vars(owner)]
    return found


def _package_of(function: FunctionType) -> str:
    return str(function.__module__).partition(".")[0]
