"""Implements `taskq status` and `taskq result`, which show a single task.

A task's "values" are named pieces of state that it has published for clients to read.

An app may encrypt its tasks' data. `AppKeys` decrypts that data with the keys of `--app`.
"""

import base64
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import timedelta
from itertools import groupby
from typing import TYPE_CHECKING, Any
from uuid import UUID

import click

from taskq.cli import exits
from taskq.cli.command import (
    DURATION,
    Command,
    Failure,
    cluster_options,
    connected,
    set_current_task,
)
from taskq.cli.tasks import redrive_advice
from taskq.cli.tasks.app_keys import AppKeys, app_option, keys_and_url
from taskq.cli.tasks.task_id import TASK_ID, IdOrPrefix, resolve_id
from taskq.cli.tasks.undos import redrive_command
from taskq.cli.tasks.watch import TaskWatch
from taskq.cli.terminal.live_output import progress_text
from taskq.cli.terminal.output import (
    note,
    print_json,
    print_json_line,
    show,
    state_name,
    state_text,
    to_json,
    write_bytes,
)
from taskq.cli.terminal.progress import status_line
from taskq.cli.terminal.quantity import count_text, counted, date_text, moment_text, size_text
from taskq.client import Client
from taskq.client.core import finish, thread_core
from taskq.client.display.shown_arguments import ARGS_LENGTH_MAX
from taskq.client.output import TaskLog, read_log
from taskq.client.submitting.options import options_in
from taskq.client.timeouts import ASK_SECONDS
from taskq.client.views import TaskAttempt, TaskStatus, outcome_of
from taskq.commands import DescribeTask, QueryStatus
from taskq.errors import ConnectionFailed, TaskqError, Unavailable
from taskq.functions.failure import first_line
from taskq.limits import ATTEMPT_HISTORY_MAX, TIER_HIGH_MIN, TIER_NORMAL_MIN
from taskq.messages import sealed
from taskq.results import FINAL_STATES, TaskState, WaitCode
from taskq.text.duration import duration_text
from taskq.text.step_text import failed_step
from taskq.text.visible import visible_line
from taskq.text.waiting_text import waiting_text
from taskq.typed.codec import bare
from taskq.workflows.shown.redrives import Advice, has_timed_out
from taskq.workflows.shown.values import shown_value

if TYPE_CHECKING:
    from rich.console import RenderableType

# The number of log lines that are shown per attempt without `--all`.
_LOG_LINE_COUNT = 20
# The number of characters that are shown per value without `--all`.
_VALUE_LENGTH = 300
# A wait without a timeout checks after this long whether the task is stuck.
_SILENT_SECS = 3.0
# A task counts as stuck if it is waiting for one of these reasons.
_CAUSES_NEEDING_ACTION = (
    WaitCode.NO_WORKER,
    WaitCode.PAUSED,
    WaitCode.UNKNOWN_NAME,
    WaitCode.BLOCKED,
)


@click.command("status", cls=Command)
@click.argument("id_or_prefix", metavar="ID", type=TASK_ID)
@click.option("--watch", is_flag=True, help="First show its output and progress until it ends.")
@click.option("--no-args", is_flag=True, help="Do not show arguments, values, or the log.")
@click.option(
    "--all",
    "every",
    is_flag=True,
    help="Show every step, including the children's, and complete arguments, values and logs.",
)
@app_option
@cluster_options
def status_command(
    id_or_prefix: IdOrPrefix,
    watch: bool,
    no_args: bool,
    every: bool,
    app_name: str | None,
    url: str | None,
    request_timeout: float,
    as_json: bool,
) -> None:
    """Show the state and history of a task, and why it waits.

    A unique prefix of the id is enough. A workflow is shown with its steps and children. With
    --watch and --json, each line is a JSON document, and the last line describes the task.
    """
    keys, url = keys_and_url(app_name, url)
    with connected(url, request_timeout) as client:
        status = client.status(resolve_id(client, id_or_prefix), args=not no_args)
        if watch:
            _watch(status, TaskWatch(client, status.id, keys, request_timeout), as_json=as_json)
            status = client.status(status.id, args=not no_args)
        report_task(
            client,
            status,
            keys,
            as_json=as_json,
            every=every,
            include_data=not no_args,
            print_document=_print_end if watch else print_json,
        )


def _print_end(document: dict[str, Any]) -> None:
    print_json_line({"event": "end", "task": document})


def _watch(status: TaskStatus, watch: TaskWatch, *, as_json: bool) -> None:
    """Shows the task's output and progress until the task ends."""
    if status.waits is not None and not as_json:
        note(f"Task {status.id}: {status.waits.text}")
    if as_json:
        watch.print_events()
    else:
        watch.show(stderr=False)


def report_task(
    client: Client,
    status: TaskStatus,
    keys: AppKeys,
    *,
    as_json: bool,
    every: bool = False,
    include_data: bool = True,
    print_document: Callable[[dict[str, Any]], None] = print_json,
) -> None:
    """Prints a task with its values, its steps and its log.

    - `every`: whether to show everything, without truncation.
    - `include_data`: whether to include published values, step results and the log.
    - `print_document`: the function that prints the JSON document if `as_json` is set.
    """
    step_fields: dict[str, Any] = {}
    step_tables: list[RenderableType] = []
    # A workflow that is retrying its first step has no stored steps yet. The text output shows the
    # failed step anyway, while the JSON output lists only stored steps.
    if status.has_steps or (not as_json and _is_retrying_step(status)):
        from taskq.cli.tasks.tree import StepReader, steps_document, steps_table

        with status_line() as show_status:
            reader = StepReader(client, keys, show_status, whole=every, values=include_data)
            if as_json:
                step_fields = steps_document(reader, status)
            else:
                step_tables = steps_table(reader, status)
    args = keys.arguments(client, status, whole=every)
    published = keys.values(client, status.id) if include_data else {}
    log = None
    if status.has_log and include_data:
        # `read_log` is a coroutine. `finish` and `thread_core` run it with a blocking client.
        log = finish(
            read_log(
                thread_core(client),
                status.id.bytes,
                attempt=None,
                decode=lambda data, _: keys.text(data, sealed.LOG, status.id),
            )
        )
    if as_json:
        document = task_document(status)
        document["args"] = args
        document |= _values_document(published)
        document |= step_fields
        if log:
            document["log"] = log
        print_document(document)
    else:
        length = None if every else _VALUE_LENGTH
        rows = [
            (visible_line(name), shown_value(value, length)) for name, value in published.items()
        ]
        log_parts = _log_parts(log, whole=every) if log else ()
        _show_status(status, _advice_of(client, status), args, rows, step_tables, log_parts)
        # Long arguments have been cut to exactly `ARGS_LENGTH_MAX` characters.
        args_are_truncated = not every and len(args or "") == ARGS_LENGTH_MAX
        if args_are_truncated:
            note(f"For the whole arguments: taskq status --all {status.id}")


def _advice_of(client: Client, status: TaskStatus) -> Advice:
    """Returns the advice on redriving a task, which is empty unless it is a workflow."""
    advice = redrive_advice.read_all(client, [status]) if status.has_steps else {}
    return advice.get(status.id, Advice("", []))


def _is_retrying_step(status: TaskStatus) -> bool:
    """Returns whether a task has been retried, and its last error came from a workflow step."""
    return bool(status.retries and failed_step(status.error))


def _values_document(values: dict[str, bytes | None]) -> dict[str, Any]:
    if not values:
        return {}
    from taskq.cli.tasks.tree import value_document

    return {
        "values": {name: value_document(value, len(value or b"")) for name, value in values.items()}
    }


def _show_status(
    status: TaskStatus,
    advice: Advice,
    args: str | None,
    values: Sequence[tuple[str, str]],
    steps: Sequence[RenderableType],
    log: Iterable[RenderableType],
) -> None:
    """Prints a task's fields, followed by its values, steps, attempts, log and last error."""
    from taskq.cli.terminal.table import pairs

    state = state_text(state_name(status))
    if status.cancel_requested and not status.finished:
        state.append("  (cancellation requested)", style="magenta")
    due = None
    if not status.finished and status.due_at != status.submitted_at:
        due = status.due_at
    attempt = ""
    if status.attempt:
        attempt = str(status.attempt)
    elif not steps:  # For a workflow, the field stays empty.
        attempt = "none yet"
    run_time = ""
    if status.started_at and status.ended_at and not status.has_steps:
        run_time = duration_text((status.ended_at - status.started_at).total_seconds())
    fields = [
        ("state", state),
        ("why", status.waits.text if status.waits else ""),
        ("progress", progress_text(status.progress) if status.progress else ""),
        ("reason", status.reason),
        *_workflow_fields(status, advice),
        ("unread signals", count_text(status.unread_signals) if status.unread_signals else ""),
        ("queue", status.queue),
        ("name", status.name),
        ("parent", status.parent or ""),
        *_option_fields(status),
        ("priority", _tier_text(status.priority)),
        ("arguments", "hidden" if status.payload_hidden else args or ""),
        ("payload", size_text(status.size)),
        ("headers", ", ".join(f"{name}={value}" for name, value in status.headers.items())),
        ("submitted", date_text(status.submitted_at)),
        ("due", date_text(due)),
        ("last run" if steps else "started", date_text(status.started_at)),
        ("ended", date_text(status.ended_at)),
        ("ran for", run_time),
        ("attempt", attempt),
        ("retries", f"{status.retries} of {status.max_retries}"),
        ("lost leases", count_text(status.lease_expiries) if status.lease_expiries else ""),
        ("worker", status.worker),
        ("output", f"yes: taskq status --watch {status.id}" if status.has_output else ""),
        ("result", "yes: taskq result " + str(status.id) if status.has_result else ""),
    ]
    parts: list[RenderableType] = [pairs(f"Task {status.id}", fields)]
    if values:
        parts += ["", pairs("Values", values)]
    if steps:
        parts += ["", *steps]
    if status.attempts:
        parts += ["", _attempts_table(status)]
    parts += log
    if not status.finished or status.state.name == "DEAD":
        last_error = status.attempts[-1].error.strip() if status.attempts else ""
        if "\n" in last_error:  # The table of attempts shows only a one-line summary.
            from rich.text import Text

            parts += [Text("Last error", style="bold"), last_error]
    show(*parts)


def _option_fields(status: TaskStatus) -> Iterator[tuple[str, str]]:
    """Yields a table row for each further option of a task, such as its lane or its tags."""
    for name, value in options_in(status.terms).items():
        label = "unique key" if name == "unique" else name.replace("_", " ")
        yield label, _option_text(value)


def _option_text(value: object) -> str:
    if isinstance(value, timedelta):
        return duration_text(value.total_seconds())
    if isinstance(value, list):
        return ", ".join(value)
    return "yes" if value is True else str(value)


def _workflow_fields(status: TaskStatus, advice: Advice) -> Iterator[tuple[str, str]]:
    """Yields table rows about a workflow's undos, its cancellation, and how to run it again."""
    is_dead = status.state is TaskState.DEAD
    # A dead workflow can still run its undos. After any other ending, they will never run.
    undos_are_dropped = status.finished and not is_dead
    undos_label = "dropped undos" if undos_are_dropped else "undos"
    yield undos_label, ", ".join(status.undos)
    if status.finished:
        # For a dead workflow, `cancel_note` says what delays its cancellation. For a cancelled
        # workflow, the note names the children that have not stopped.
        note_label = "cancellation" if is_dead else "children"
        yield note_label, status.cancel_note
    if advice.stop:
        yield "stopped", advice.stop
    elif is_dead and status.redrive_from:
        yield "to run again", redrive_command(status.id, status.redrive_from)
    elif (is_dead and status.undos) or has_timed_out(status):
        yield "to continue", f"taskq dead redrive {status.id}"
    yield "caution", advice.remark


def _attempts_table(status: TaskStatus) -> RenderableType:
    from taskq.cli.terminal.table import table

    rows = [
        (
            attempt.number,
            attempt.outcome,
            moment_text(attempt.started_at),
            _run_time_text(attempt),
            _worker_text(attempt),
            first_line(attempt.error),
        )
        for attempt in status.attempts
    ]
    columns = ("#", "outcome", "started", "ran for", "worker", "error")
    # The cluster keeps only a task's latest attempts.
    is_truncated = len(rows) >= ATTEMPT_HISTORY_MAX and status.attempts[0].number > 1
    title = f"The last {len(rows)} attempts" if is_truncated else "Attempts"
    return table(title, columns, rows, numbers=("#", "started", "ran for"))


def _run_time_text(attempt: TaskAttempt) -> str:
    if attempt.ended_at and attempt.started_at:
        return duration_text((attempt.ended_at - attempt.started_at).total_seconds())
    return ""


def _worker_text(attempt: TaskAttempt) -> str:
    name = attempt.worker_name or attempt.worker
    return f"{name}, release {attempt.release}" if attempt.release else name


def _tier_text(priority: int) -> str:
    """Formats a priority as its number, followed by "high", "normal" or "low"."""
    if priority >= TIER_HIGH_MIN:
        return f"{priority} (high)"
    return f"{priority} ({'normal' if priority >= TIER_NORMAL_MIN else 'low'})"


def _log_parts(log: TaskLog, *, whole: bool) -> Iterator[RenderableType]:
    """Yields a heading and the log lines for each attempt, and notes about any omitted lines."""
    from rich.text import Text

    if log.hidden:
        yield Text("The log is hidden, as the arguments are.", style="dim")
    if log.dropped:
        yield Text(f"The log has lost its oldest {counted(log.dropped, 'line')}.", style="dim")
    runs = [
        (attempt, [line.text for line in lines])
        for attempt, lines in groupby(log.lines, lambda line: line.attempt)
    ]
    is_abridged = not whole and len(runs) > ATTEMPT_HISTORY_MAX
    if is_abridged:
        runs = runs[-ATTEMPT_HISTORY_MAX:]
    for attempt, lines in runs:
        yield Text(f"Log of attempt {attempt}", style="bold")
        is_all_encrypted = all(map(sealed.is_shown, lines))
        if is_all_encrypted:
            # Each line is only a placeholder for the encrypted text, so remove the repetitions.
            lines = list(dict.fromkeys(lines))
        if not whole and len(lines) > _LOG_LINE_COUNT:
            is_abridged = True
            lines = lines[-_LOG_LINE_COUNT:]
        yield "\n".join(lines)
    if is_abridged:
        yield Text("Only the end of the log is shown; --all shows every line.", style="dim")


def task_document(status: TaskStatus) -> dict[str, Any]:
    """Returns a task's JSON document. It omits the result, which `taskq result` prints."""
    document: dict[str, Any] = to_json(status)
    del document["result"], document["payload"], document["payload_hidden"]
    return document | {
        "args": status.args,
        "args_hidden": status.payload_hidden,
        "tags": status.tags,
    }


def wait_for_result(client: Client, task_id: UUID, timeout: float | None) -> bytes | None:
    """Waits for a task and returns its result. Raises Failure if `timeout` seconds pass first."""
    if timeout is None:
        # Wait briefly at first. If the task is then stuck, say why before waiting indefinitely.
        with suppress(TimeoutError, ConnectionFailed, Unavailable):
            return client.result(task_id, timeout=_SILENT_SECS)
        with suppress(TaskqError):
            (reason,) = client.explain([task_id])
            if reason is not None and reason.code in _CAUSES_NEEDING_ACTION:
                note(f"Still waiting. {reason.text}")
    try:
        return client.result(task_id, timeout=timeout)
    except TimeoutError:
        text = f"Task {task_id} did not finish within {duration_text(timeout or 0)}."
        raise Failure(with_cause(client, task_id, text), exits.TIMED_OUT) from None


def with_cause(client: Client, task_id: UUID, text: str) -> str:
    """Returns `text`, followed by the reason why the task is still waiting if that is available."""
    with suppress(TaskqError):
        details = client.call(DescribeTask(task_id.bytes), ASK_SECONDS)
        return f"{text} {waiting_text(details.causes[0], details.wall_ms)}".rstrip()
    return text


def _result_now(client: Client, task_id: UUID) -> bytes | None:
    """Returns a task's result without waiting. Raises Failure if the task has not finished."""
    view = client.call(QueryStatus(task_id.bytes))
    if view.state not in FINAL_STATES:
        state = "suspended" if view.suspended else TaskState(view.state).name.lower()
        text = f"Task {task_id} has not finished: it is {state}. Pass --wait to wait for it."
        raise Failure(with_cause(client, task_id, text), exits.TIMED_OUT)
    return outcome_of(view)


def result_document(task_id: UUID, result: bytes | None) -> dict[str, Any]:
    """Returns a result for `--json`. The result is given as base64, and as text if it is UTF-8."""
    text: str | None = None
    if result is not None:
        try:
            text = bare(result).decode()
        except UnicodeDecodeError:
            text = None
    encoded = None if result is None else base64.b64encode(result).decode()
    document = {"id": task_id, "state": "completed", "result": text, "result_base64": encoded}
    if sealed.key_id_of(result):
        return {**document, "encrypted": True}
    return document


def write_result(result: bytes | None) -> None:
    """Writes a result to standard output: as text on a terminal, and otherwise as raw bytes."""
    if result is None:
        note("The task completed without a result.")
        return
    key_id = sealed.key_id_of(result)
    if key_id:
        note(f"The result is encrypted with the key {key_id}. Pass --app to decrypt it.")
        if not sys.stdout.isatty():
            write_bytes(result)
    else:
        write_bytes(bare(result))


@click.command("result", cls=Command)
@click.argument("id_or_prefix", metavar="ID", type=TASK_ID)
@click.option("--wait", is_flag=True, help="Wait for the task to finish.")
@click.option("--timeout", type=DURATION, help="Wait, but at most this long, e.g. 30s.")
@app_option
@cluster_options
def result_command(
    id_or_prefix: IdOrPrefix,
    wait: bool,
    timeout: float | None,
    app_name: str | None,
    url: str | None,
    request_timeout: float,
    as_json: bool,
) -> None:
    """Write the result of a task to standard output.

    If the task failed, its error goes to standard error, and the exit code is 1. If it has not
    ended, the exit code is 5.
    """
    # `set_current_task` adds the id to any JSON error. If the user gave a full id, set it before
    # connecting, so that a connection error includes the id too.
    if isinstance(id_or_prefix, UUID):
        set_current_task(id_or_prefix)
    keys, url = keys_and_url(app_name, url)
    with connected(url, request_timeout) as client:
        task_id = resolve_id(client, id_or_prefix)
        set_current_task(task_id)
        if timeout is None and wait:
            client.ping()  # Fail now if no node is reachable, instead of waiting forever.
        if wait or timeout is not None:
            result = wait_for_result(client, task_id, timeout)
        else:
            result = _result_now(client, task_id)
    result = keys.result(result, task_id)
    if as_json:
        print_json(result_document(task_id, result))
    else:
        write_result(result)
