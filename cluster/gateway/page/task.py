"""Builds the web UI's view of a single task.

The view shows the task's attempts, arguments, result and log, and why the task is waiting. For a
workflow, it also shows the recorded steps as a timeline and as a graph.

The timeline consists of `Entry` objects. An entry may have parts, such as the child tasks that were
awaited together. A long timeline is abridged, and a `Gap` replaces each range of omitted entries.

Encrypted data is called *sealed*. The view shows a placeholder instead of such data.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from types import SimpleNamespace
from uuid import UUID

from cluster.gateway.page.asking import PAGE_COUNT, Asker, Params, id_of, page_of
from cluster.gateway.page.failure_line import split_failure
from cluster.gateway.page.functions import again_form, shown_function
from cluster.gateway.page.previews import refusals
from cluster.gateway.page.redrives import advice
from cluster.gateway.page.rows import brief, error_fields, error_line, wall_ms_of, why_text
from cluster.gateway.page.survey import Survey, level_of
from cluster.gateway.rest.fields import shown_terms
from taskq.catalogue.function import find_function
from taskq.client.calls.moment import datetime_of
from taskq.client.display.notation import PAGE, converted
from taskq.client.display.shown_arguments import shown_arguments
from taskq.client.features.steps import TaskSteps, read_pages
from taskq.client.output import read_log
from taskq.client.submitting.options import OPTION_OF_TERM
from taskq.client.views import task_status
from taskq.commands import DESCRIBED_SIZE_MAX, DescribeTask, ExplainTasks, QueryStatus
from taskq.fields import Duration
from taskq.limits import EXPLAIN_COUNT_MAX, KIB
from taskq.messages import sealed
from taskq.messages.output import ReadValues
from taskq.messages.steps import ReadSteps, StepPage
from taskq.messages.terms import RULES
from taskq.results import FINAL_STATES, Attempt, TaskDetails, TaskView, WaitCode
from taskq.text.error_text import raised_type, without_task_failed
from taskq.text.step_text import failed_step
from taskq.text.wait_notes import awaited_signals
from taskq.typed.codec import bare
from taskq.workflows.shown import picture
from taskq.workflows.shown.outline import (
    ASK,
    Entry,
    Gap,
    abridged,
    counts_text,
    outline,
    step_count,
    value_text,
    with_retries,
)
from taskq.workflows.shown.values import read_values, shown_value

# How many bytes of a payload or result are shown by default.
SHOWN_SIZE_MAX = 65_536
# How many characters are shown of each value that the task has published.
PUBLISHED_LENGTH_MAX = 4_000
ERROR_LENGTH_MAX = 20_000
# How many bytes of a step's value are shown in its row.
VALUE_SIZE = 300
# How many of the latest steps can be expanded to show a longer value. While a workflow waits for a
# signal, these values help the user decide what to send.
LATEST_COUNT = 20
LATEST_VALUE_SIZE = 16 * KIB
# A value above this size may not fit into the two lines of its row.
SHORT_SIZE = 60
# How many steps one query reads. A timeline that needs several queries is expensive, and is cached.
READ_COUNT = 500
# How many entries an abridged timeline shows.
ROW_COUNT = 30
# How many parts of one entry an abridged timeline shows.
PART_COUNT = 4
# Parts are shown for only this many entries. The latest entries that have parts are chosen.
OPEN_COUNT = 5
# The attempt number under which `_log` collects the lines of attempts that are not listed.
_OTHER_ATTEMPTS = 0
# The errors of a run that was stopped from outside. Their traceback is where the run had got to.
_STOP_ERRORS = ("RunStopped", "SoftTimeout")
# The options whose values the browser formats as durations.
_DURATION_TERMS = [
    OPTION_OF_TERM[term] for term, rule in RULES.items() if isinstance(rule.kind, Duration)
]


async def task(asker: Asker, survey: Survey, params: Params) -> dict[str, object]:
    """Returns the view of the task with the parameter `id`.

    With the parameter `whole`, the arguments and the result are shown in full.
    """
    task_id = id_of(params.get("id", ""))
    size_max = DESCRIBED_SIZE_MAX if "whole" in params else SHOWN_SIZE_MAX
    details = await asker.ask(DescribeTask(task_id, size_max))
    view = details.tasks[0]
    cause = details.causes[0]
    arguments = None
    arguments_cut = False
    if details.payload is not None:
        arguments = shown_arguments(details.payload, view.size, view.headers, None)
        # `sealed.is_shown` recognizes the placeholder, which does not count as truncated.
        arguments_cut = len(details.payload) < view.size and not sealed.is_shown(arguments)
    result = None
    if view.has_result:
        result = (await asker.ask(QueryStatus(task_id))).result
        result = result and bare(result)
    values = await read_values(asker.ask, ReadValues(task_id), omitted_as=b"too large to show")
    document = {
        **converted(view, PAGE),
        **brief(view),
        "parent": str(UUID(bytes=details.parent)) if details.parent else None,
        "as_of": details.wall_ms,
        "terms": shown_terms(details.terms),
        "duration_terms": _DURATION_TERMS,
        **error_fields(view.reason, "reason"),
        "attempts": [attempt(run) | error_fields(error_line(run), "line") for run in view.attempts],
        "arguments": arguments,
        "arguments_cut": arguments_cut,
        "arguments_hidden": details.payload_hidden,
        "why": why_text(cause, details.wall_ms),
        "why_level": level_of(cause),
        "worker_name": cause.worker_name,
        "result": _result_text(result, size_max),
        "result_cut": len(result or b"") > size_max and not sealed.shown(result),
        "result_size": len(result or b""),
        "values": [
            {"name": named.name, "text": shown_value(named.value, PUBLISHED_LENGTH_MAX)}
            for named in values
        ],
        "has_output": details.has_output,
        "log": await _log(asker, view) if details.has_log else None,
    }
    # A step that is being retried is not stored yet. Only the errors of the attempts name it.
    has_retried_step = view.retries and any(failed_step(run.error) for run in view.attempts)
    has_timeline = details.has_steps or (has_retried_step and view.state not in FINAL_STATES)
    steps = await _workflow(asker, details, params) if has_timeline else None
    function = await find_function(asker.ask, view.queue, view.name)
    redrives = await advice(asker, details)
    return {
        "task": document,
        "workflow": steps,
        "redrives": redrives,
        "refused": await refusals(asker, view, steps, redrives),
        "function": shown_function(function) if function else None,
        "again": await again_form(function, details) if function else None,
        "now": details.wall_ms,
    }


def attempt(run: Attempt) -> dict[str, object]:
    """Returns the JSON object for an attempt, and keeps only the end of a long error."""
    error = run.error
    if len(error) > ERROR_LENGTH_MAX:
        error = "..." + error[-ERROR_LENGTH_MAX:]
    was_stopped = raised_type(run.error) in _STOP_ERRORS
    return converted(run, PAGE) | {"error": error, "was_stopped": was_stopped}


def _result_text(result: bytes | None, size_max: int) -> str | None:
    """Returns up to `size_max` bytes of a result as text, or a placeholder if it is encrypted."""
    if result is None:
        return None
    placeholder = sealed.shown(result)
    if placeholder:
        return placeholder
    shown = result[:size_max].decode("utf-8", "backslashreplace")
    return shown if len(result) <= size_max else f"{shown}..."


async def _log(asker: Asker, view: TaskView) -> dict[str, object]:
    """Returns the task's stored log, grouped by attempt.

    The task's record may omit some attempts. Their lines are returned together, under `others`.
    """
    client = SimpleNamespace(call=asker.ask)  # `read_log` needs only this method of a client
    log = await read_log(client, view.task_id, None)
    listed = {run.number for run in view.attempts}
    lines_by_attempt: dict[int, list[str]] = {}
    for line in log.lines:
        number = line.attempt if line.attempt in listed else _OTHER_ATTEMPTS
        lines_by_attempt.setdefault(number, []).append(line.text)
    shown = {number: _log_lines(lines) for number, lines in lines_by_attempt.items()}
    others = shown.pop(_OTHER_ATTEMPTS, None)
    return {"attempts": shown, "others": others, "dropped": log.dropped, "hidden": log.hidden}


def _log_lines(lines: list[str]) -> dict[str, object]:
    shown = lines
    if all(map(sealed.is_shown, lines)):
        # All lines are placeholders for encrypted text, so drop the duplicates.
        shown = list(dict.fromkeys(lines))
    return {"text": "\n".join(shown), "count": len(lines)}


async def _workflow(asker: Asker, details: TaskDetails, params: Params) -> dict[str, object]:
    """Returns the steps of a workflow as an abridged timeline and a graph.

    With the parameter `page`, returns that page of the full timeline, and no graph.
    """
    view = details.tasks[0]
    # This small query only fetches the number of steps and other metadata.
    summary: StepPage = await asker.ask(ReadSteps(view.task_id, limit=1, value_size_max=0))
    cause = details.causes[0]
    wait_description = cause.note if cause.code == WaitCode.SUSPENDED else ""

    async def build() -> dict[str, object]:
        query = ReadSteps(view.task_id, limit=READ_COUNT, value_size_max=VALUE_SIZE)
        workflow = await read_pages(asker.ask, query)
        entries = outline(workflow, datetime_of(view.submitted_wall_ms), wait_description)
        entries = with_retries(task_status(view), entries)
        values = await _latest_values(asker, workflow) if awaited_signals(wait_description) else {}
        timeline = await _timeline(asker, entries, params, values)
        graph = None if "page" in params else await _graph(asker, workflow, entries)
        totals = {"step_count": step_count(entries), "as_of": details.wall_ms}
        return {**timeline, **totals, "graph": graph}

    if summary.count <= READ_COUNT:
        shown = await build()
    else:
        # `origin` and `generation` identify this set of steps. They keep a cached timeline from
        # being used after its steps have been discarded.
        cache_key = view.task_id, summary.origin, summary.generation, view.state in FINAL_STATES
        shown = await asker.cached((*cache_key, params.get("page")), build)
    metadata = {"size": summary.size, "hidden": summary.hidden}
    # The signal that the URL names comes first.
    signals = sorted(
        awaited_signals(wait_description), key=lambda name: name != params.get("signal")
    )
    return {**shown, **metadata, "signals": signals}


async def _latest_values(asker: Asker, workflow: TaskSteps) -> dict[int, str]:
    """Fetches longer values for the latest steps whose rows may truncate them.

    The keys of the result are the steps' numbers.
    """
    latest = workflow.steps[-LATEST_COUNT:]
    truncated = {step.number: step for step in latest if step.value and step.size > SHORT_SIZE}
    if not truncated:
        return {}
    first_position = latest[0].made  # steps are read in the order in which they were made
    after = first_position - 1  # the query's start is exclusive
    page: StepPage = await asker.ask(
        ReadSteps(workflow.id.bytes, after, LATEST_COUNT, LATEST_VALUE_SIZE)
    )
    values = {}
    for step in page.steps:
        original = truncated.get(step.number)
        # Compare the names, because the steps may have changed between the two queries.
        if original is not None and original.name == step.name:
            values[step.number] = value_text(replace(original, value=step.value, size=step.size))
    return values


async def _timeline(
    asker: Asker, entries: Sequence[Entry], params: Params, values: dict[int, str]
) -> dict[str, object]:
    """Returns the rows of the abridged timeline, or of one `page` of the full timeline."""
    all_rows = [row for parent in entries for row in _with_parts(parent, parent.parts)]
    visible: Sequence[tuple[int, Entry | Gap]]
    if "page" in params:
        visible, pages = page_of(all_rows, params)
    else:
        visible = list(_abridged(entries))
        pages = {}
    index_of = {id(entry): index for index, (_, entry) in enumerate(all_rows)}
    rows = []
    for depth, entry in visible:
        if isinstance(entry, Entry):
            rows.append(_row(entry, depth, index_of[id(entry)], values))
        else:
            rows.append(_gap(entry, depth, index_of[id(entry.entries[0])]))
    await _explain(asker, rows, [entry for _, entry in visible])
    return {"rows": rows, "pages": pages}


def _with_parts(
    parent: Entry | Gap, parts: Sequence[Entry | Gap]
) -> Iterator[tuple[int, Entry | Gap]]:
    """Yields an entry and then its parts, each as a pair of indentation depth and entry."""
    yield 0, parent
    yield from ((1, part) for part in parts)


def _abridged(entries: Sequence[Entry]) -> Iterator[tuple[int, Entry | Gap]]:
    """Yields the depth and the entry or gap for each row of the abridged timeline."""
    shown = abridged(entries, ROW_COUNT)
    ids_with_parts = [id(entry) for entry in shown if isinstance(entry, Entry) and entry.parts]
    expanded_ids = ids_with_parts[-OPEN_COUNT:]
    for entry in shown:
        parts = entry.parts if isinstance(entry, Entry) else []
        if id(entry) in expanded_ids or not parts:
            yield from _with_parts(entry, abridged(parts, PART_COUNT))
        else:
            yield from _with_parts(entry, [Gap(parts)])


def _gap(gap: Gap, depth: int, index: int) -> dict[str, object]:
    """Returns the row for omitted entries, which begin at `index` in the full timeline."""
    row = {"left_out": len(gap.entries), "text": gap.text}
    return row | {"key": f"gap {index}", "depth": depth, "page": index // PAGE_COUNT + 1}


def _row(entry: Entry, depth: int, index: int, values: dict[int, str]) -> dict[str, object]:
    """Returns the row for the entry at `index` in the full timeline."""
    step = entry.step
    return {
        "key": str(index),
        "depth": depth,
        "name": entry.name,
        "kind": entry.kind,
        "state": entry.state,
        "began": wall_ms_of(entry.began),
        "ended": wall_ms_of(entry.ended),
        "due": wall_ms_of(entry.due),
        "text": _text_of(entry),
        "value": values.get(step.number, "") if step else "",
        "error": step.error if step and "\n" in step.error.strip() else "",
        "child": _child_of(entry),
        "task": step.child_name if step else "",
        "answer": entry.answer,
        "attempts": entry.attempt_count,
        "step": entry.step_name,
        "is_step": entry.is_step,
        "is_moment": entry.is_moment,
    }


def _text_of(entry: Entry) -> str:
    """Returns the text of an entry's row. For a failure, that is the original error."""
    if entry.step is None or not entry.step.error:
        return entry.text
    return split_failure(without_task_failed(entry.text)).headline


def _child_of(entry: Entry) -> str | None:
    """Returns the id of the task that an entry links to, or None.

    That task is either a child of the workflow or, for an `ASK` entry, another workflow to which
    the step sent a question.
    """
    step = entry.step
    if step is None or step.child_id is None:
        return None
    if step.child_state is None and entry.kind != ASK:
        return None  # the child has no state to show, for example because it was removed
    return str(step.child_id)


async def _explain(
    asker: Asker, rows: list[dict[str, object]], shown: Sequence[Entry | Gap]
) -> None:
    """Adds the reason for waiting to the row of each unfinished child task."""
    waiting = []
    for row, entry in zip(rows, shown, strict=True):
        if not isinstance(entry, Entry):
            continue
        is_unfinished = not entry.number  # an entry gets its number when it finishes
        if is_unfinished and entry.step and entry.step.child_id:
            waiting.append((row, entry.step.child_id.bytes))
    waiting = waiting[:EXPLAIN_COUNT_MAX]
    if waiting:
        explained = await asker.ask(ExplainTasks([task_id for _, task_id in waiting]))
        for (row, _), cause in zip(waiting, explained.causes, strict=True):
            row |= {"why": why_text(cause, explained.wall_ms), "level": level_of(cause)}


async def _graph(asker: Asker, workflow: TaskSteps, entries: Sequence[Entry]) -> dict[str, object]:
    """Returns the boxes of the workflow's graph.

    Some workflows declare their tasks and dependencies in advance, in a plan. The graph follows
    that plan if there is one, and otherwise the order of the steps.
    """
    query = picture.plan_question(workflow)
    plan = None if query is None else picture.plan_in(await asker.ask(query))
    graph = picture.of_order(entries) if plan is None else picture.of_plan(plan, entries)
    boxes = []
    for box in graph.boxes:
        # A box stands either for several entries, or for one entry that may have parts.
        members = box.entries if len(box.entries) > 1 else box.entries[0].parts
        boxes.append(
            {
                "name": box.name,
                "stage": box.stage,
                "state": box.state,
                "after": box.after,
                "count": len(members),
                "text": counts_text(members),
                "attempts": 0 if members else box.entries[0].attempt_count,
                "child": None if members else _child_of(box.entries[0]),
            }
        )
    return {"boxes": boxes, "stage_count": graph.stage_count, "planned": plan is not None}
