"""Describes published functions for the web UI, and implements its "run again" form.

An app publishes a function by storing its options and types in the cluster. With that definition, a
user can edit the arguments of an ended task and submit them as a new task. A task's `terms` are its
further options, such as `unique` or `tags`, stored as strings.
"""

import asyncio
import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from cluster.gateway.page.asking import Asker
from cluster.gateway.rest.json_text import JsonParser, text_of
from taskq.app.given_options import MADE_OF_ARGUMENTS
from taskq.catalogue.checking import type_text
from taskq.catalogue.function import ALL_NAMES, MustBeGiven, PublishedFunction, find_function
from taskq.client.submitting.options import OPTION_OF_TERM, options_in
from taskq.functions.function import PayloadError, arguments
from taskq.functions.hooks.carry import HEADER_PREFIX
from taskq.messages.flow import NewTask
from taskq.messages.terms import RULES, read_tags
from taskq.primitives.slices import Steps
from taskq.results import FINAL_STATES, TaskDetails
from taskq.telemetry.trace_context import TRACEPARENT, TRACESTATE
from taskq.typed.codec import CONTENT_TYPE_HEADER
from taskq.typed.notes import with_notes_of

# The size of the largest payload that can be edited in the form.
EDITED_LENGTH_MAX = 65_536
# How many queues are shown for one function. It may be published in many, such as one per tenant.
QUEUE_COUNT = 3
# How many arguments, signals and values are shown for one function.
SHOWN_COUNT = 40
# How many times `paced` advances a generator before it lets the event loop serve other requests.
_SLICE_COUNT = 200


async def paced[Value](steps: Steps[Value]) -> Value:
    """Runs the generator `steps` without blocking the event loop, and returns its result.

    This is used for validation, which can take long with a complex published schema.
    """
    try:
        while True:
            for _ in range(_SLICE_COUNT):
                next(steps)
            await asyncio.sleep(0)
    except StopIteration as end:
        value: Value = end.value
        return value


async def queues_by_name(asker: Asker, queue: str | None) -> dict[str, list[str]]:
    """Maps the names of the first thousand published functions to their queues."""
    queues: dict[str, list[str]] = {}
    for function in (await asker.ask(ALL_NAMES._replace(queue=queue))).functions:
        queues.setdefault(function.name, []).append(function.queue)
    return queues


async def functions_named(asker: Asker, name: str, queues: list[str]) -> list[dict[str, object]]:
    """Describes the function `name` as it is published in each of the first few `queues`."""
    if not queues:
        return []

    async def describe() -> list[dict[str, object]]:
        functions = [await find_function(asker.ask, queue, name) for queue in queues[:QUEUE_COUNT]]
        return [shown_function(function) for function in functions if function]

    descriptions: list[dict[str, object]] = await asker.cached(
        ("function", name, *queues), describe
    )
    return descriptions


def shown_function(function: PublishedFunction) -> dict[str, object]:
    """Returns a function's options and types for display, mostly as (name, text) pairs."""

    def type_texts(schemas: Mapping[str, Any]) -> list[tuple[str, str]]:
        pairs = list(schemas.items())[:SHOWN_COUNT]
        return [(name, type_text(schema, function.definitions)) for name, schema in pairs]

    argument_rows = []
    schemas = {name: argument.schema for name, argument in function.arguments.items()}
    for name, text in type_texts(schemas):
        argument = function.arguments[name]
        default = ""
        if argument.parameter.default is not argument.parameter.empty:
            default = f" = {json.dumps(argument.parameter.default, ensure_ascii=False)}"
        label = name if argument.required else f"{name}?"
        argument_rows.append((label, text + default))
    if function.further:  # the function takes **kwargs
        argument_rows += type_texts({"…": function.further.schema})
    options = {name: _option_text(value) for name, value in function.options.items()}
    options |= dict.fromkeys(function.computed, "computed by the app")
    return {
        "queue": function.queue,
        "summary": function.summary,
        "refuses_clear": function.refuses_clear,
        "arguments": argument_rows,
        "result": type_text(function.result, function.definitions),
        "options": list(options.items()),
        "signals": type_texts(function.signals),
        "values": type_texts(function.values),
    }


def _option_text(value: object) -> str:
    if isinstance(value, dict):
        return ", ".join(map(str, value.values()))
    if isinstance(value, list):
        return ", ".join(map(str, value))
    return value if isinstance(value, str) else json.dumps(value)


async def again_form(function: PublishedFunction, details: TaskDetails) -> dict[str, str] | None:
    """Returns the initial fields of the form that runs a task again.

    The fields are `kwargs`, and any options that the gateway cannot derive from the arguments.
    Returns None if the task has not ended, or if its arguments are incomplete or unreadable.
    """
    view = details.tasks[0]
    payload = details.payload or b""
    is_whole = len(payload) == view.size and view.size <= EDITED_LENGTH_MAX
    if view.state not in FINAL_STATES or function.is_encrypted or not is_whole:
        return None
    try:
        kwargs = _arguments_by_name(function, details)
        form = {"kwargs": json.dumps(kwargs, indent=2, ensure_ascii=False, allow_nan=False)}
        form["kwargs"].encode()  # raises for a lone surrogate
    except PayloadError, TypeError, ValueError, RecursionError:
        return None
    # Show the option `unique` if it came from the task's submitter rather than from the function.
    if "unique" in details.terms and "unique" not in function.options:
        form["unique"] = details.terms["unique"]
    # Do a trial build of the task, to find the options that the user must supply. Invalid
    # arguments are ignored, because the user may want to correct them.
    with suppress(ValueError):
        # Only the options in `MADE_OF_ARGUMENTS` can be missing. Each failed trial adds at least
        # one of them to the form, which bounds the number of trials.
        for _ in MADE_OF_ARGUMENTS:
            try:
                await paced(new_task(function, details, form))
                break
            except MustBeGiven as error:
                form |= {name: details.terms.get(name, "") for name in error.options}
    return form


def _arguments_by_name(function: PublishedFunction, details: TaskDetails) -> dict[str, Any]:
    """Returns a task's arguments as plain data with notes. Raises PayloadError or TypeError."""
    # `arguments` decodes a payload for the function in its first parameter. The gateway does not
    # have the app's function, so it passes `dict` as a stand-in.
    args, kwargs = arguments(dict, details.payload or b"", details.tasks[0].headers)
    return function.by_name(args) | kwargs


def new_task(
    function: PublishedFunction, details: TaskDetails, form: Mapping[str, str]
) -> Steps[NewTask]:
    """Builds the new task from a submitted "run again" form.

    The new task inherits the app's headers from the original task, because a header may identify a
    tenant. Options such as the priority are inherited too, unless the function sets them.

    Raises ValueError if the form is invalid. Run this generator with `paced`.
    """
    original = details.tasks[0]
    parser = JsonParser(text_of([form["kwargs"].encode()], "utf-8"))
    kwargs = yield from parser.document(contents=())
    if not isinstance(kwargs, dict):
        raise ValueError('they must be an object, such as {"order": 17}')
    # The form shows a decimal or a date as text, so it takes their kinds and zones from the task.
    with suppress(PayloadError, TypeError):
        kwargs = with_notes_of(_arguments_by_name(function, details), kwargs)
    options: dict[str, Any] = {
        name: form[name] or None for name in ("unique", "lane") if name in form
    }
    if "tags" in form:
        options["tags"] = read_tags(form["tags"])
    options = _inherited_options(function, details, options) | options
    options["headers"] = {
        name: value for name, value in original.headers.items() if _is_app_header(name)
    }
    spec = yield from function.spec(kwargs, options)
    return NewTask(*spec.command())


def _inherited_options(
    function: PublishedFunction, details: TaskDetails, edited: Mapping[str, Any]
) -> dict[str, Any]:
    """Returns the options of the original task that neither the function nor the form sets.

    `edited` has the options from the form. The unique key is never inherited, and neither is an
    option that the user has cleared. Options that require these are left out too. For example,
    `on_conflict` could otherwise replace a newer task.
    """
    original = details.tasks[0]
    options = {"priority": original.priority, "max_retries": original.max_retries}
    options |= options_in(details.terms)
    cleared = {name for name, value in edited.items() if not value}
    for name in ("unique", *cleared):
        options.pop(name, None)
    for term, rule in RULES.items():  # A term comes after the term that it requires.
        if rule.needs and OPTION_OF_TERM[rule.needs] not in options:
            options.pop(OPTION_OF_TERM[term], None)
    set_by_function = {*function.options, *function.computed}
    return {name: value for name, value in options.items() if name not in set_by_function}


def _is_app_header(name: str) -> bool:
    """Returns whether a header holds the app's data, rather than taskq's own metadata.

    Headers that begin with `HEADER_PREFIX` hold the app's context variables.
    """
    if name in (CONTENT_TYPE_HEADER, TRACEPARENT, TRACESTATE):
        return False
    return name.startswith(HEADER_PREFIX) or not name.startswith("taskq-")
