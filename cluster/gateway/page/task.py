"""The view of one task: its life, arguments, result and log, why it waits, and for a workflow the
time line and the graph of its steps.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from uuid import UUID

from cluster.gateway.page.asking import PAGE_COUNT, Asked, Asker, id_of, page_of
from cluster.gateway.page.functions import again_form, shown_function
from cluster.gateway.page.rows import brief, error_line, wall_ms_of, why_text
from cluster.gateway.page.survey import Survey, level_of
from cluster.gateway.rest.fields import shown_terms
from taskq.catalogue.function import find_function
from taskq.client.calls.moment import datetime_of
from taskq.client.display.notation import PAGE, converted
from taskq.client.display.shown_arguments import shown_arguments
from taskq.client.features.steps import TaskSteps, read_pages
from taskq.client.output import read_log
from taskq.client.views import task_status
from taskq.commands import DESCRIBED_SIZE_MAX, DescribeTask, ExplainTasks, QueryStatus
from taskq.limits import EXPLAIN_COUNT_MAX, KIB
from taskq.messages import sealed
from taskq.messages.output import ReadValues
from taskq.messages.steps import ReadSteps, StepPage
from taskq.results import FINAL_STATES, Attempt, TaskDetails, TaskView, WaitCode
from taskq.text.step_text import failed_step
from taskq.text.wait_notes import awaited_signals
from taskq.workflows.shown import picture
from taskq.workflows.shown.outline import (
    ASK,
    Entry,
    Gap,
    abridged,
    counts_text,
    outline,
    value_text,
    with_retries,
)
from taskq.workflows.shown.values import read_values, shown_value

# How much of a payload and of a result is shown at first. Bytes.
SHOWN_SIZE_MAX = 65_536
# Of each value that the task has published.
PUBLISHED_LENGTH_MAX = 4_000
ERROR_LENGTH_MAX = 20_000
# Of a step's value, so many bytes are shown.
VALUE_SIZE = 300
# While a signal is awaited, the latest steps say what it is about: so many can be opened, each with
# so many bytes.
LATEST_COUNT, LATEST_VALUE_SIZE = 20, 16 * KIB
# A longer value may not fit the two lines of its row.
SHORT_SIZE = 60
# Steps in one question. A task with more is read only now and then.
READ_COUNT = 500
# Entries of an abridged time line, and parts of each.
ROW_COUNT, PART_COUNT = 30, 4
# Gathers whose parts are shown in it.
OPEN_COUNT = 5


async def task(asker: Asker, _survey: Survey, asked: Asked) -> dict[str, Any]:
    """The task with this `id`. With `whole`, its arguments and result are not cut."""
    task_id = id_of(asked.get("id", ""))
    size_max = DESCRIBED_SIZE_MAX if "whole" in asked else SHOWN_SIZE_MAX
    details = await asker.ask(DescribeTask(task_id, size_max))
    view = details.tasks[0]
    cause = details.causes[0]
    arguments, cut = None, False
    if details.payload is not None:
        arguments = shown_arguments(details.payload, view.size, view.headers, None)
        cut = len(details.payload) < view.size and not sealed.is_shown(arguments)
    result = (await asker.ask(QueryStatus(task_id))).result if view.has_result else None
    found = {
        **converted(view, PAGE),
        **brief(view),
        "parent": details.parent and str(UUID(bytes=details.parent)),
        "as_of": details.wall_ms,
        "terms": shown_terms(details.terms),
        "attempts": [attempt(one) | {"line": error_line(one)} for one in view.attempts],
        "arguments": arguments,
        "arguments_cut": cut,
        "arguments_hidden": details.payload_hidden,
        "why": why_text(cause, details.wall_ms),
        "why_level": level_of(cause),
        "worker_name": cause.worker_name,
        "result": None if result is None else sealed.shown(result) or _text(result, size_max),
        "result_cut": len(result or b"") > size_max and not sealed.shown(result),
        "result_size": len(result or b""),
        "values": [
            {"name": named.name, "text": shown_value(named.value, PUBLISHED_LENGTH_MAX)}
            for named in await read_values(
                asker.ask, ReadValues(task_id), omitted_as=b"too large to show"
            )
        ],
        "has_output": details.has_output,
        "log": await _log(asker, view) if details.has_log else None,
    }
    is_retried = view.retries and any(failed_step(one.error) for one in view.attempts)
    has_rows = details.has_steps or (is_retried and view.state not in FINAL_STATES)
    steps = await _workflow(asker, details, asked) if has_rows else None
    function = await find_function(asker.ask, view.queue, view.name)
    return {
        "task": found,
        "workflow": steps,
        "function": function and shown_function(function),
        "again": function and await again_form(function, details),
        "now": details.wall_ms,
    }


def attempt(one: Attempt) -> dict[str, Any]:
    """A run, with the end of its error."""
    cut = "..." * (len(one.error) > ERROR_LENGTH_MAX)
    return converted(one, PAGE) | {"error": cut + one.error[-ERROR_LENGTH_MAX:]}


def _text(result: bytes, size_max: int) -> str:
    shown = result[:size_max].decode("utf-8", "backslashreplace")
    return shown if len(result) <= size_max else f"{shown}..."


async def _log(asker: Asker, view: TaskView) -> dict[str, Any]:
    """The kept log, by attempt. `others` has those of the runs that the task does not list."""
    client = SimpleNamespace(call=asker.ask)
    found = await read_log(client, view.task_id, None)
    listed = {one.number for one in view.attempts}
    runs: dict[int, list[str]] = {}
    for line in found.lines:
        runs.setdefault(line.attempt if line.attempt in listed else 0, []).append(line.text)
    shown = {number: _log_lines(lines) for number, lines in runs.items()}
    others = shown.pop(0, None)
    return {"attempts": shown, "others": others, "dropped": found.dropped, "hidden": found.hidden}


def _log_lines(lines: list[str]) -> dict[str, Any]:
    text = "\n".join(dict.fromkeys(lines) if all(map(sealed.is_shown, lines)) else lines)
    return {"text": text, "count": len(lines)}


async def _workflow(asker: Asker, details: TaskDetails, asked: Asked) -> dict[str, Any]:
    """The steps: abridged, with the graph; or the numbered `page` of all rows."""
    view = details.tasks[0]
    head: StepPage = await asker.ask(ReadSteps(view.task_id, limit=1, value_size_max=0))
    cause = details.causes[0]
    note = cause.note if cause.code == WaitCode.SUSPENDED else ""

    async def make() -> dict[str, Any]:
        question = ReadSteps(view.task_id, limit=READ_COUNT, value_size_max=VALUE_SIZE)
        task = await read_pages(asker.ask, question)
        entries = outline(task, datetime_of(view.submitted_wall_ms), note)
        entries = with_retries(task_status(view), entries)
        values = await _latest_values(asker, task) if awaited_signals(note) else {}
        found = await _time_line(asker, entries, asked, values)
        graph = None if "page" in asked else await _graph(asker, task, entries)
        return found | {"graph": graph}

    if head.count <= READ_COUNT:
        shown = await make()
    else:
        name = view.task_id, head.origin, head.generation, view.state in FINAL_STATES
        shown = await asker.now_and_then((*name, asked.get("page")), make)
    about = {"step_count": head.count, "size": head.size, "hidden": head.hidden}
    signals = sorted(awaited_signals(note), key=lambda name: name != asked.get("signal"))
    return {**shown, **about, "signals": signals}


async def _latest_values(asker: Asker, task: TaskSteps) -> dict[int, str]:
    """The values of the latest steps that rows may cut, by the numbers of their results."""
    latest = task.steps[-LATEST_COUNT:]
    cut = {one.number: one for one in latest if one.value and one.size > SHORT_SIZE}
    if not cut:
        return {}
    question = ReadSteps(task.id.bytes, latest[0].made - 1, LATEST_COUNT, LATEST_VALUE_SIZE)
    page: StepPage = await asker.ask(question)
    return {
        one.number: value_text(replace(cut[one.number], value=one.value, size=one.size))
        for one in page.steps
        if one.number in cut and one.name == cut[one.number].name
    }


async def _time_line(
    asker: Asker, entries: Sequence[Entry], asked: Asked, values: dict[int, str]
) -> dict[str, Any]:
    every = [(depth, one) for top in entries for depth, one in _with_parts(top, top.parts)]
    chosen: Sequence[tuple[int, Entry | Gap]]
    if "page" in asked:
        chosen, pages = page_of(every, asked)
    else:
        chosen, pages = list(_abridged(entries)), {}
    place_of = {id(one): at for at, (_, one) in enumerate(every)}
    rows = [
        _row(one, depth, place_of[id(one)], values)
        if isinstance(one, Entry)
        else _gap(one, depth, place_of[id(one.entries[0])])
        for depth, one in chosen
    ]
    await _explain(asker, rows, [one for _, one in chosen])
    return {"rows": rows, "pages": pages}


def _with_parts(top: Entry | Gap, parts: Sequence[Entry | Gap]) -> Iterator[tuple[int, Any]]:
    yield 0, top
    yield from ((1, part) for part in parts)


def _abridged(entries: Sequence[Entry]) -> Iterator[tuple[int, Entry | Gap]]:
    shown = abridged(entries, ROW_COUNT)
    latest = [id(one) for one in shown if isinstance(one, Entry) and one.parts][-OPEN_COUNT:]
    for one in shown:
        parts = one.parts if isinstance(one, Entry) else []
        is_open = id(one) in latest or not parts
        yield from _with_parts(one, abridged(parts, PART_COUNT) if is_open else [Gap(parts)])


def _gap(gap: Gap, depth: int, place: int) -> dict[str, Any]:
    found = {"left_out": len(gap.entries), "text": gap.text}
    return found | {"key": f"gap {place}", "depth": depth, "page": place // PAGE_COUNT + 1}


def _row(entry: Entry, depth: int, place: int, values: dict[int, str]) -> dict[str, Any]:
    step = entry.step
    return {
        "key": str(place),
        "depth": depth,
        "name": entry.name,
        "kind": entry.kind,
        "state": entry.state,
        "began": wall_ms_of(entry.began),
        "ended": wall_ms_of(entry.ended),
        "due": wall_ms_of(entry.due),
        "text": entry.text,
        "value": values.get(step.number, "") if step else "",
        "error": step.error if step and "\n" in step.error.strip() else "",
        "child": _child_of(entry),
        "task": step.child_name if step else "",
        "answer": entry.answer,
        "step": entry.step_name,
        "is_step": entry.is_step,
        "is_moment": entry.is_moment,
    }


def _child_of(entry: Entry) -> str | None:
    """The id of a child that the person can look at, or of the task that was asked."""
    step = entry.step
    if step is None or step.child_id is None:
        return None
    return None if step.child_state is None and entry.kind != ASK else str(step.child_id)


async def _explain(asker: Asker, rows: list[dict[str, Any]], shown: Sequence[Entry | Gap]) -> None:
    """Says in the rows of open children why they wait."""
    waiting = [
        (row, one.step.child_id.bytes)
        for row, one in zip(rows, shown, strict=True)
        if isinstance(one, Entry) and not one.number and one.step and one.step.child_id
    ][:EXPLAIN_COUNT_MAX]
    if waiting:
        explained = await asker.ask(ExplainTasks([task_id for _, task_id in waiting]))
        for (row, _), cause in zip(waiting, explained.causes, strict=True):
            row |= {"why": why_text(cause, explained.wall_ms), "level": level_of(cause)}


async def _graph(asker: Asker, task: TaskSteps, entries: Sequence[Entry]) -> dict[str, Any]:
    question = picture.plan_question(task)
    plan = None if question is None else picture.plan_in(await asker.ask(question))
    drawn = picture.of_order(entries) if plan is None else picture.of_plan(plan, entries)
    boxes = []
    for box in drawn.boxes:
        several = box.entries if box.entries[1:] else box.entries[0].parts
        boxes.append(
            {
                "name": box.name,
                "stage": box.stage,
                "state": box.state,
                "after": box.after,
                "count": len(several),
                "text": counts_text(several),
                "child": None if several else _child_of(box.entries[0]),
            }
        )
    return {"boxes": boxes, "stage_count": drawn.stage_count, "planned": plan is not None}
