"""Implements the `taskq schedules` commands.

A schedule makes the cluster submit a task repeatedly. A due time is a time at which the schedule
submits its task. A backfill submits tasks for due times in the past.
"""

import contextlib
import warnings
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, BinaryIO

import click
from click.shell_completion import CompletionItem

from taskq.app.periodic import send_declaration
from taskq.app.publishing import send_publication
from taskq.cli import exits
from taskq.cli.apps import load_app, url_of
from taskq.cli.command import (
    DURATION,
    CommandGroup,
    cluster_options,
    connected,
    pass_client,
    warn,
)
from taskq.cli.completion import COMPLETION_TIMEOUT_SECS, queue_names
from taskq.cli.flow.schedule_tables import next_text, schedule_parts, schedule_rows
from taskq.cli.submit.option_flags import empty_as_none, given_flags, task_flags
from taskq.cli.submit.payload_file import warn_unless_json
from taskq.cli.submit.submit import payload_of, report_joined, with_headers
from taskq.cli.terminal.output import note, print_answer, print_json, print_text, show
from taskq.cli.terminal.quantity import counted
from taskq.client import Client
from taskq.client.by_name import completed_request
from taskq.client.core import finish, thread_core
from taskq.client.features.schedule_options import (
    SET_BY_SCHEDULE,
    ScheduleOptions,
    put_command,
    zone_name,
)
from taskq.client.features.schedules import BACKFILL_COUNT
from taskq.client.handle import TaskHandle
from taskq.client.submission import TaskSpec
from taskq.cron.dialects import translate
from taskq.cron.due_times import zone_of
from taskq.errors import NotFound, TaskqError
from taskq.messages.schedules import CATCH_UPS, OVERLAPS, TIME_COUNT_MAX, ListSchedules
from taskq.messages.terms import REPLACE
from taskq.results import TaskState
from taskq.text.duration import MonthsOrYears, parse_duration_ms
from taskq.text.spelling import plain
from taskq.worker.declaration import sentences

# Advice that is printed if a backfill's tasks were merged or replaced because they share a key.
_REMEDY = "To run every due time, give the schedule a task without a unique key."


def _complete_name(
    context: click.Context, _: click.Parameter, incomplete: str
) -> list[CompletionItem]:
    """Returns the schedule names that begin with `incomplete`, or an empty list after an error."""
    try:
        with connected(context.params.get("url"), COMPLETION_TIMEOUT_SECS) as client:
            # The cluster lists the names that sort strictly after `after`. To include "report"
            # itself in the completions of "report", start after "repor".
            shorter_prefix = incomplete.encode()[:-1]
            page = client.call(ListSchedules(after=shorter_prefix or None))
    except TaskqError, click.UsageError:
        return []
    return [
        CompletionItem(schedule.name)
        for schedule in page.schedules
        if schedule.name.startswith(incomplete)
    ]


name_argument = click.argument("name", shell_complete=_complete_name)


def _parse_date(text: str, timezone: str, option: str) -> datetime:
    """Parses the ISO date that was passed to `option`. `timezone` is the default time zone."""
    try:
        moment = datetime.fromisoformat(plain(text).upper())
    except ValueError:
        message = f"{text} is not a date such as 2027-01-31, 2027-01-31T08:00 or 2027-01-31T08:00Z"
        raise click.BadParameter(message, param_hint=option) from None
    return moment if moment.tzinfo else moment.replace(tzinfo=zone_of(zone_name(timezone)))


def _parse_past_time(text: str, timezone: str, option: str) -> datetime:
    """Parses a date, or a duration that is counted back from now."""
    try:
        return datetime.now(UTC) - timedelta(milliseconds=float(parse_duration_ms(plain(text))))
    except MonthsOrYears as error:
        raise click.BadParameter(str(error), param_hint=option) from None
    except ValueError, OverflowError:
        return _parse_date(text, timezone, option)


@click.group("schedules", cls=CommandGroup)
def schedules_command() -> None:
    """List, create, pause and trigger schedules."""


@schedules_command.command("list")
@click.option("--queue", shell_complete=queue_names, help="Show only the schedules of this queue.")
@pass_client
def list_schedules(client: Client, queue: str | None, as_json: bool) -> None:
    """Show all schedules with their next due time."""
    schedules = client.schedules.list(queue=queue)
    if as_json:
        print_json({"schedules": schedules})
    elif schedules:
        show(schedule_rows(schedules))
    else:
        note("No schedules: `taskq schedules put` and @app.periodic create them.")


@schedules_command.command("show")
@name_argument
@click.option(
    "--next",
    "count",
    type=click.IntRange(1, TIME_COUNT_MAX),
    default=3,
    show_default=True,
    help="How many due times to show.",
)
@pass_client
def show_schedule(client: Client, name: str, count: int, as_json: bool) -> None:
    """Show a schedule, its next due times and its last runs."""
    status = client.schedules[name].status(count)
    if as_json:
        print_json(status)
    else:
        show(*schedule_parts(status))


@schedules_command.command("put")
@name_argument
@click.argument("queue", shell_complete=queue_names)
@click.argument("task", default="")
@click.option("--cron", metavar="EXPRESSION", help="When it is due, e.g. '30 2 * * MON-FRI'.")
@click.option("--every", type=DURATION, help="Time between two due times, e.g. 10m.")
@click.option(
    "--timezone", default="UTC", show_default=True, help="Time zone of --cron, --start and --end."
)
@click.option("--start", metavar="DATE", help="The schedule is not due before this date.")
@click.option("--end", metavar="DATE", help="The schedule is not due after this date.")
@click.option("--jitter", type=DURATION, help="Submit each run up to this much later.")
@click.option(
    "--overlap",
    type=click.Choice(OVERLAPS, case_sensitive=False),
    help="What to do if the previous run has not ended. Default: all.",
)
@click.option(
    "--catch-up",
    type=click.Choice(CATCH_UPS, case_sensitive=False),
    help="Which due times to run after an outage. Default: last.",
)
@click.option(
    "--grace", type=DURATION, help="How late a run may be before it counts as missed. Default: 10s."
)
@click.option("--json-args", metavar="JSON", help="Arguments of the task, as for `taskq submit`.")
@click.option("--file", type=click.File("rb"), help="File with the payload; - is standard input.")
@task_flags(*SET_BY_SCHEDULE)  # Adds a flag for every task option that is not in SET_BY_SCHEDULE.
@cluster_options
def put_schedule(
    name: str,
    task: str,
    json_args: str | None,
    file: BinaryIO | None,
    url: str | None,
    request_timeout: float,
    as_json: bool,
    **options: Any,
) -> None:
    """Create or replace a schedule that submits TASK to QUEUE.

    The task gets the options of @app.task that workers have published by now, unless a flag
    overrides them. If those options change, put the schedule again.

    \b
    taskq schedules put report default shop.report --cron '30 2 * * *' --timezone Europe/Berlin
    taskq schedules put sync-7 default shop.sync --json-args '[7]' --every 10m --overlap skip
    """
    # Take the schedule's options out of `options`. The remaining options belong to the task.
    schedule_flags = {option: options.pop(option) for option in ScheduleOptions.__annotations__}
    timing_flags: Any = {
        option: value for option, value in schedule_flags.items() if value is not None
    }
    payload, headers = payload_of(json_args, file)
    headers = with_headers(headers, options["headers"])
    warn_unless_json(file, payload, headers)
    task_options: dict[str, Any] = empty_as_none(given_flags(options)) | {"headers": headers}
    spec = TaskSpec(name=task, payload=payload, **task_options)
    try:
        # A time zone in the cron expression takes precedence over --timezone.
        zone = translate(timing_flags.get("cron", "")).timezone or timing_flags["timezone"]
        for option in timing_flags.keys() & {"start", "end"}:
            timing_flags[option] = _parse_date(timing_flags[option], zone, f"--{option}")
        with warnings.catch_warnings(record=True, action="always") as caught_warnings:
            command = put_command(name, spec, timing_flags)
    except ValueError as error:
        raise click.UsageError(f"{error}.") from None
    for warning in caught_warnings:
        warn(str(warning.message))
    with connected(url, request_timeout) as client:
        client.call(finish(completed_request(thread_core(client), command)))
        status = client.schedules[name].status()
    print_answer(status, f"Schedule {name}, next: {next_text(status)}.", as_json)


@schedules_command.command("pause")
@name_argument
@click.option("--note", "why", default="", help="The reason for the pause.")
@pass_client
def pause_schedule(client: Client, name: str, why: str, as_json: bool) -> None:
    """Pause a schedule. Tasks that it has submitted are not affected."""
    client.schedules[name].pause(why)
    _print_outcome(as_json, name, "paused")


@schedules_command.command("resume")
@name_argument
@pass_client
def resume_schedule(client: Client, name: str, as_json: bool) -> None:
    """Resume a schedule at its next due time."""
    client.schedules[name].resume()
    _print_outcome(as_json, name, "resumed")


@schedules_command.command("delete")
@name_argument
@pass_client
def delete_schedule(client: Client, name: str, as_json: bool) -> None:
    """Delete a schedule. Tasks that it has submitted are not affected."""
    # The app that declares this schedule in its code, if any. `count=0` requests no due times.
    app = client.schedules[name].status(count=0).app
    client.schedules.delete(name)
    _print_outcome(as_json, name, "deleted")
    if app:
        note(f"It is defined in the code of {app}: the next worker to start will restore it.")


@schedules_command.command("trigger")
@name_argument
@pass_client
def trigger_schedule(client: Client, name: str, as_json: bool) -> None:
    """Submit a schedule's task now and print its id."""
    handle = client.schedules[name].trigger()
    joined = report_joined(handle, as_json=as_json)
    print_answer({"id": handle.id, **joined}, str(handle.id), as_json)


@schedules_command.command("backfill")
@name_argument
@click.option(
    "--since",
    required=True,
    metavar="DATE",
    help="A date (2027-01-31) or a duration before now (3d).",
)
@click.option("--until", metavar="DATE", help="Default: now.")
@click.option(
    "--limit",
    type=click.IntRange(1),
    default=BACKFILL_COUNT,
    show_default=True,
    help="Submit nothing if there are more due times than this.",
)
@pass_client
def backfill_schedule(
    client: Client, name: str, since: str, until: str | None, limit: int, as_json: bool
) -> None:
    """Submit a task for each past due time that has none.

    Dates without a time zone are read in the schedule's time zone.
    """
    schedule = client.schedules[name]
    zone = schedule.status(count=0).timezone
    end = None if until is None else _parse_past_time(until, zone, "--until")
    try:
        handles = schedule.backfill(_parse_past_time(since, zone, "--since"), end, limit=limit)
    except TaskqError as error:
        for line in getattr(error, "__notes__", ()):
            note(line)
        raise
    _report_backfill(name, handles, as_json=as_json)


def _report_backfill(name: str, handles: Sequence[TaskHandle], *, as_json: bool) -> None:
    """Prints how many tasks a backfill created, and explains why any due times got no new task.

    `handles` has one handle per due time. A handle is `joined` if it refers to a task that already
    existed.
    """
    created = [handle for handle in handles if not handle.joined]
    replaced = _replaced_count(created)
    if as_json:
        ids = [handle.id for handle in handles]
        print_json({"schedule": name, "ids": ids, "made": len(created), "replaced": replaced})
        return
    times = counted(len(handles), "due time")
    print_text(f"Schedule {name}: {times}, {counted(len(created), 'task')} created.")
    distinct = len({handle.id for handle in handles})
    if distinct < len(handles):
        note(f"They have the same unique key, and so share {counted(distinct, 'task')}. {_REMEDY}")
    elif len(created) < len(handles):
        existing_text = counted(len(handles) - len(created), "due time")
        note(f"{existing_text} already had a task, or joined one with the same unique key.")
    if replaced:
        note(f"{counted(replaced, 'task')} replaced by the next one (on_conflict). {_REMEDY}")


def _replaced_count(created: Sequence[TaskHandle]) -> int:
    """Counts the new tasks that were cancelled by a later task with the same unique key."""
    count = 0
    for handle in created[:-1]:  # No later task can have replaced the last task.
        with contextlib.suppress(NotFound):  # The task has finished and been removed.
            status = handle.status()
            if status.terms.get("on_conflict") != REPLACE:
                break  # All of these tasks have the same options, so none was replaced.
            if status.state is TaskState.CANCELLED:
                count += 1
    return count


@schedules_command.command("sync")
@click.argument("target", metavar="MODULE:APP")
@click.option("--force", is_flag=True, help="Replace the app's schedules, even newer ones.")
@cluster_options
@click.pass_context
def sync_schedules(
    ctx: click.Context,
    target: str,
    force: bool,
    url: str | None,
    request_timeout: float,
    as_json: bool,
) -> None:
    """Declare the schedules in an app's code, as a worker does.

    The exit code is 1 if the cluster did not accept all of the schedules. --force also replaces
    the app's published functions with the functions in this code.
    """
    app = load_app(target)
    command = app.worker_schedules()._replace(force=force)
    with connected(url_of(app, url), request_timeout) as client:
        answer = send_declaration(client, command)
        if force:
            send_publication(client, app.worker_catalogue(command))
    for text in answer.warnings:
        warn(text)
    if as_json:
        document = {"app": command.app, **answer._asdict()}
        del document["repeat"]  # This field of the answer matters only to workers.
        print_json(document)
    else:
        summary = "\n".join(sentence for _, sentence in sentences(command, answer))
        print_text(summary or f"{command.app} has no schedules.")
    # `outdated` means that the cluster kept the schedules of newer code. `taken` lists the
    # schedules that were rejected because their names are in use.
    has_rejections = answer.outdated or answer.taken
    ctx.exit(exits.FAILED if has_rejections else exits.OK)


def _print_outcome(as_json: bool, name: str, action: str) -> None:
    print_answer({"schedule": name, "done": action}, f"Schedule {name} {action}.", as_json)
