"""What the page shows of published functions, and the call that runs an ended task again."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from cluster.gateway.page.asking import Asker
from cluster.gateway.rest.json_text import JsonParser, text_of
from taskq.app.given_options import MADE_OF_ARGUMENTS
from taskq.catalogue.checking import type_text
from taskq.catalogue.function import ALL_NAMES, MustBeGiven, PublishedFunction, find_function
from taskq.functions.function import PayloadError, arguments
from taskq.functions.hooks.carry import HEADER_PREFIX
from taskq.messages.flow import NewTask
from taskq.messages.terms import read_tags
from taskq.primitives.slices import Steps, Value
from taskq.results import FINAL_STATES, TaskDetails
from taskq.telemetry.trace_context import TRACEPARENT, TRACESTATE
from taskq.typed.codec import CONTENT_TYPE_HEADER

# Of arguments that can be edited. Characters.
EDITED_LENGTH_MAX = 65_536
# A name may be published in many queues, such as one for each tenant. So many are shown.
QUEUE_COUNT = 3
# Arguments, signals and values of one function that are shown.
SHOWN_COUNT = 40
# Steps of a check between which other requests are served.
_SLICE_COUNT = 200
_KEPT_TERMS: dict[str, Callable[[str], Any]] = {
    "lane": str,
    "lane_concurrency": int,
    "lane_rate": str,
    "until_end": bool,
    "limits": lambda text: text.split(","),
    "tags": read_tags,
}


async def paced(steps: Steps[Value]) -> Value:
    """The result of work that a tenant's schema can make long."""
    try:
        while True:
            for _ in range(_SLICE_COUNT):
                next(steps)
            await asyncio.sleep(0)
    except StopIteration as end:
        value: Value = end.value
        return value


async def queues_by_name(asker: Asker, queue: str | None) -> dict[str, list[str]]:
    """The names of the first thousand published functions, each with its queues."""
    found: dict[str, list[str]] = {}
    for one in (await asker.ask(ALL_NAMES._replace(queue=queue))).functions:
        found.setdefault(one.name, []).append(one.queue)
    return found


async def functions_named(asker: Asker, name: str, queues: list[str]) -> list[dict[str, Any]]:
    """The function of this name in each of the first queues."""

    async def make() -> list[dict[str, Any]]:
        found = [await find_function(asker.ask, one, name) for one in queues[:QUEUE_COUNT]]
        return [shown_function(one) for one in found if one]

    return await asker.now_and_then(("function", name, *queues), make) if queues else []


def shown_function(function: PublishedFunction) -> dict[str, Any]:
    """Its options and types, as pairs of a name and a text."""

    def typed(schemas: Mapping[str, Any]) -> list[tuple[str, str]]:
        pairs = list(schemas.items())[:SHOWN_COUNT]
        return [(name, type_text(one, function.definitions)) for name, one in pairs]

    listed = []
    for name, text in typed({name: one.schema for name, one in function.arguments.items()}):
        one = function.arguments[name]
        has_default = one.parameter.default is not one.parameter.empty
        default = (
            f" = {json.dumps(one.parameter.default, ensure_ascii=False)}" if has_default else ""
        )
        listed.append((name if one.required else f"{name}?", text + default))
    if function.further:
        listed += typed({"…": function.further.schema})
    options = {name: _option_text(one) for name, one in function.options.items()}
    return {
        "queue": function.queue,
        "summary": function.summary,
        "arguments": listed,
        "result": type_text(function.result, function.definitions),
        "options": list(
            (options | dict.fromkeys(function.computed, "computed by the app")).items()
        ),
        "signals": typed(function.signals),
        "values": typed(function.values),
    }


def _option_text(value: Any) -> str:
    if isinstance(value, dict | list):
        return ", ".join(map(str, value.values() if isinstance(value, dict) else value))
    return value if isinstance(value, str) else json.dumps(value)


async def again_form(function: PublishedFunction, details: TaskDetails) -> dict[str, str] | None:
    """The fields with which a task can be run again: `kwargs`, and the options that the node
    cannot make of them. None if it has not ended, or its arguments are not all there."""
    view, payload = details.tasks[0], details.payload or b""
    is_whole = len(payload) == view.size <= EDITED_LENGTH_MAX
    if view.state not in FINAL_STATES or function.is_encrypted or not is_whole:
        return None
    try:
        args, named = arguments(dict, payload, view.headers)  # as for any function that is not raw
        named = function.by_name(args) | named
        form = {"kwargs": json.dumps(named, indent=2, ensure_ascii=False, allow_nan=False)}
        form["kwargs"].encode()  # it may have a lone surrogate
    except (PayloadError, TypeError, ValueError, RecursionError):
        return None
    if "unique" in details.terms and "unique" not in function.options:  # its caller has given it
        form["unique"] = details.terms["unique"]
    with suppress(ValueError):  # the person may want to correct just that
        for _ in MADE_OF_ARGUMENTS:
            try:
                await paced(new_task(function, details, form))
                break
            except MustBeGiven as error:
                form |= {name: details.terms.get(name, "") for name in error.options}
    return form


def new_task(
    function: PublishedFunction, details: TaskDetails, form: Mapping[str, str]
) -> Steps[NewTask]:
    """The call of such a form. It keeps the app's own headers, which may name a tenant, and what
    the old submit has added to the function's options. Raises ValueError."""
    old, terms = details.tasks[0], details.terms
    named = yield from JsonParser(text_of([form["kwargs"].encode()], "utf-8")).document(())
    if not isinstance(named, dict):
        raise ValueError('they must be an object, such as {"order": 17}')
    options: dict[str, Any] = {
        name: form[name] or None for name in ("unique", "lane") if name in form
    }
    if "tags" in form:
        options["tags"] = read_tags(form["tags"])
    kept: dict[str, Any] = {"priority": old.priority, "max_retries": old.max_retries}
    kept |= {name: read(terms[name]) for name, read in _KEPT_TERMS.items() if name in terms}
    own = {*function.options, *function.computed}
    options = {name: one for name, one in kept.items() if name not in own} | options
    options["headers"] = {
        name: value
        for name, value in old.headers.items()
        if name.startswith(HEADER_PREFIX) or not name.startswith("taskq-")
        if name not in (CONTENT_TYPE_HEADER, TRACEPARENT, TRACESTATE)
    }
    return NewTask(*(yield from function.spec(named, options)).command())
