"""Implements `taskq worker`, which configures a `Worker` from its options and runs it.

The command can also relay outboxes, which are database tables of tasks to submit. If `taskq up` has
started the worker, the `supervision` module reports to that parent process.
"""

import difflib
import gc
import logging
import os
import re
from contextlib import closing
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, TextIO

import click
from click.core import ParameterSource

from taskq.cli import exits, last_words
from taskq.cli.apps import import_from_working_folder
from taskq.cli.command import DURATION, URL_VARIABLE, Command, on_command_line, url_option
from taskq.cli.local.workers.reloader import run_reloading
from taskq.cli.terminal.output import json_text, note, print_json_line
from taskq.cli.workers.relays import (
    DATABASE_VARIABLE,
    DATABASES,
    make_relays,
    max_age_option,
    metrics_option,
    running,
)
from taskq.client.network.address import APP_URL_VARIABLE, parse_url
from taskq.client.network.credential import RELAY_KEY_VARIABLE
from taskq.functions.target import WorkerError, parse_target
from taskq.text.spelling import plain
from taskq.worker import supervision
from taskq.worker.executors.executor import EXECUTORS
from taskq.worker.executors.runtime.shared_loop import SharedLoop
from taskq.worker.logs.lines import TextLines, configure
from taskq.worker.logs.stream import make_streams_sturdy, sturdy_stream

if TYPE_CHECKING:
    from taskq.worker.executors.calls.workload import Workload

_PREFIX = "TASKQ_WORKER__"
# The key under which `ctx.meta` stores the original arguments, for `--reload`.
_ARGUMENTS = "taskq.worker.arguments"

# The number of bytes in each unit of size.
_UNITS = {"": 1, "b": 1}
_UNITS |= {f"{letter}b": 1000**power for power, letter in enumerate("kmgt", 1)}
_UNITS |= {f"{letter}ib": 1024**power for power, letter in enumerate("kmgt", 1)}


class _WorkerCommand(Command):
    """A command that normalizes environment variables such as TASKQ_WORKER__CONCURRENCY.

    It accepts lower-case variable names, and removes the quotes that Docker may leave around
    values. It warns about variables that match no option.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Reads the environment, then the command line."""
        ctx.meta[_ARGUMENTS] = list(args)
        known: list[Any] = [param.envvar for param in self.params if param.envvar]
        for variable, value in tuple(os.environ.items()):
            name = plain(variable).upper().replace("-", "_")
            if not name.startswith(_PREFIX):
                continue
            os.environ[name] = plain(value)
            if name not in known:
                similar = difflib.get_close_matches(name, known, n=1)
                hint = f"; did you mean {similar[0]}?" if similar else "."
                note(f"Warning: the variable {variable} is not a worker setting{hint}")
        return super().parse_args(ctx, args)


class _Size(click.ParamType):  # type: ignore[type-arg]  # generic from click 8.3 on
    """A click parameter type for a size such as 500MB, 1.5GiB, or a number of bytes."""

    name = "size"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Returns the size in bytes. Raises click.BadParameter if it is invalid or zero."""
        if isinstance(value, int):
            return value
        size = 0
        match = re.fullmatch(r"(\d+(?:\.\d+)?)\s*([a-z]*)", value.strip().lower())
        if match:
            number, unit = match.groups()
            if unit in _UNITS:
                size = int(float(number) * _UNITS[unit])
        if not size:
            self.fail(
                f"{value!r} is not a valid size; write 500MB, 2GiB or a number of bytes.",
                param,
                ctx,
            )
        return size


def _check_target_syntax(ctx: click.Context, _: click.Parameter, target: str) -> str:
    """Rejects a malformed MODULE:APP early, because no reload or restart could fix it."""
    try:
        return str(parse_target(target))
    except WorkerError as error:
        raise click.UsageError(str(error), ctx) from None


@click.command("worker", cls=_WorkerCommand)
@click.argument("tasks", metavar="MODULE:APP", callback=_check_target_syntax)
@click.option(
    "--queue",
    "queues",
    multiple=True,
    metavar="NAME[=WEIGHT]",
    help="Queue to take tasks from. May be repeated. Earlier queues have priority,"
    " unless you give weights. Default: the app's queues.",
)
@click.option(
    "--concurrency",
    type=click.IntRange(1),
    default=4,
    show_default=True,
    envvar="TASKQ_WORKER__CONCURRENCY",
    show_envvar=True,
    help="Maximum concurrent tasks.",
)
@click.option(
    "--prefetch",
    type=click.IntRange(0),
    help="Tasks to prefetch. Default: adapts to their run time.",
)
@click.option(
    "--executor",
    type=click.Choice(EXECUTORS),
    default="auto",
    show_default=True,
    help="auto: a process for each running task, or one event loop if all functions are async.",
)
@click.option(
    "--preload", is_flag=True, help="Import the app once, and fork the processes on demand."
)
@click.option("--name", help="Name shown in lists. Default: host and process id.")
@click.option(
    "--lease", type=DURATION, help="Lease duration of claimed tasks. Default: the queue's setting."
)
@click.option(
    "--heartbeat-interval",
    type=DURATION,
    default="15s",
    show_default=True,
    envvar="TASKQ_WORKER__HEARTBEAT_INTERVAL_SECS",
    show_envvar=True,
    help="Time between heartbeats.",
)
@click.option(
    "--graceful-shutdown-timeout",
    type=DURATION,
    default="60s",
    show_default=True,
    envvar="TASKQ_WORKER__GRACEFUL_SHUTDOWN_TIMEOUT_SECS",
    show_envvar=True,
    help="How long running tasks may take to finish after a stop signal.",
)
@click.option(
    "--max-inactivity",
    type=DURATION,
    default="60s",
    show_default=True,
    envvar="TASKQ_WORKER__MAX_INACTIVITY_SECS",
    show_envvar=True,
    help="Stop all tasks and exit after this long without the cluster.",
)
@click.option(
    "--cancel-grace",
    type=DURATION,
    default="5s",
    show_default=True,
    help="How long a cancelled task may take to stop before it is killed.",
)
@click.option(
    "--max-tasks-per-child",
    type=click.IntRange(1),
    metavar="N",
    envvar="TASKQ_WORKER__MAX_TASKS_PER_CHILD",
    show_envvar=True,
    help="Replace a process after N tasks, to contain memory leaks.",
)
@click.option(
    "--max-memory-per-child",
    type=_Size(),
    metavar="SIZE",
    envvar="TASKQ_WORKER__MAX_MEMORY_PER_CHILD",
    show_envvar=True,
    help="Replace a process that exceeds this after a task, e.g. 500MB.",
)
@click.option(
    "--health",
    metavar="[HOST:]PORT",
    envvar="TASKQ_WORKER__HEALTH",
    show_envvar=True,
    help="Answer /livez and /readyz here. Default host: 127.0.0.1.",
)
@click.option(
    "--outbox",
    type=DATABASES,
    multiple=True,
    metavar="URL",
    envvar=DATABASE_VARIABLE,
    show_envvar=True,
    help="Also relay the outbox in this database. May be repeated.",
)
@max_age_option("--outbox-max-age")
@metrics_option("--outbox-metrics")
@click.option("--reload", is_flag=True, help="Restart when a source file changes. For development.")
@click.option(
    "--log-level",
    type=click.Choice(["debug", "info", "warning", "error"]),
    default="info",
    show_default=True,
)
@click.option(
    "--json", "as_json", is_flag=True, help="Write the log and the final counts as lines of JSON."
)
@url_option
@click.pass_context
@supervision.reporting_failure()
def worker_command(
    ctx: click.Context,
    /,
    tasks: str,
    queues: tuple[str, ...],
    url: str | None,
    log_level: str,
    as_json: bool,
    reload: bool,
    outbox: tuple[str, ...],
    outbox_max_age: float | None,
    outbox_metrics: str | None,
    **options: Any,
) -> None:
    """Run the tasks of an app, or one function for each task of a queue.

    The function gets the task's arguments, and its return value is the result. If it raises an
    exception, the task fails and is retried. Delivery is at least once, so a task may run twice.

    The first Ctrl-C (or SIGTERM) waits for running tasks. A second returns them to their queues.

    \b
    taskq worker shop:app --concurrency 8
    taskq worker tasks:send_mail --queue mails
    """
    if reload:
        arguments = [argument for argument in ctx.meta[_ARGUMENTS] if argument != "--reload"]
        raise click.exceptions.Exit(run_reloading(tasks, arguments, as_json=as_json))
    # Imported late, because the processes that supervise a worker only parse its options.
    from taskq.worker.worker import Worker

    # Ignore TASKQ_URL here, because the app's own URL takes precedence over that variable.
    url = url if on_command_line("url") else None
    # `taskq up` may pass an API key for the outbox relays. Remove the key from the environment, so
    # that tasks do not inherit it.
    relay_key = os.environ.pop(RELAY_KEY_VARIABLE, None)
    _prepare(url)
    # When `taskq up` reloads the code, the old worker "retires": it finishes its tasks and exits.
    # Retirement has a time limit only if the user has set --graceful-shutdown-timeout explicitly.
    timeout_source = ctx.get_parameter_source("graceful_shutdown_timeout")
    supervision.limits_retirement = timeout_source is not ParameterSource.DEFAULT
    # Make garbage collection skip the worker's own modules. The app has not been imported yet.
    gc.freeze()
    try:
        worker = Worker(url, tasks, _with_weights(queues), **options)
    except WorkerError as error:
        raise click.UsageError(str(error)) from None
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint=f"--url / {URL_VARIABLE}") from None
    # This exits if `taskq up` only wanted to test whether the app can start.
    supervision.end_rehearsal(lambda: _run_hooks(worker.workload))
    relays = make_relays(outbox, _with_key(worker.url, relay_key), max_age=outbox_max_age)
    # Set up logging only after `Worker` has imported the app, which may configure logging itself.
    has_log_level = ctx.get_parameter_source("log_level") is not ParameterSource.DEFAULT
    start_log(as_json, log_level.upper() if has_log_level else None)
    _warn_of_two_clusters(url, worker.workload.url)
    worker.pulse.may_end_process = last_words.owns_process
    worker.pulse.logs_json = as_json
    try:
        with running(relays, outbox_metrics):
            worker.run()
    finally:
        last_words.has_stuck_threads |= worker.watchdog.has_given_up
    counts = {name: worker.counts[name] for name in ("completed", "failed", "dropped")}
    if as_json:
        print_json_line(counts)
    else:
        note(
            f"Worker stopped: {counts['completed']} completed, {counts['failed']} failed,"
            f" {counts['dropped']} dropped."
        )
    raise click.exceptions.Exit(exits.OK)


def _run_hooks(workload: Workload) -> None:
    """Runs the app's start hooks and then its stop hooks in this process. Raises WorkerError."""
    with closing(SharedLoop()) as shared:
        workload.start(shared.loop)
        workload.stop()


def _with_weights(queues: tuple[str, ...]) -> tuple[str, ...] | dict[str, Any]:
    """Returns the queue names, or a dictionary of weights if they have the form NAME=WEIGHT.

    A queue's name never contains "=". `Worker` validates the weights.
    """
    if not any("=" in queue for queue in queues):
        return queues
    weights: dict[str, Any] = {}
    for queue in queues:
        name, equals, weight = queue.partition("=")
        if not (name and equals):
            raise WorkerError(f"--queue {queue}: with weights, write every queue as NAME=WEIGHT.")
        if name in weights:
            raise WorkerError(f"--queue: {name} has two weights.")
        weights[name] = int(weight) if weight.isdecimal() else weight
    return weights


def _with_key(url: str | None, key: str | None) -> str | None:
    """Inserts an API key into a URL from `taskq up`. Such a URL never has a key of its own."""
    if url is None or key is None:
        return url
    return url.replace("://", f"://{key}@", 1)


def _prepare(url: str | None) -> None:
    """Prepares the process for importing the user's modules."""
    make_streams_sturdy()
    # taskq has imported its dependencies by now, so the user's files cannot shadow them.
    import_from_working_folder()
    if url is not None:
        # Tasks that submit other tasks read this variable, including in child processes.
        os.environ[URL_VARIABLE] = url


def _warn_of_two_clusters(url: str | None, app_url: str | None) -> None:
    """Warns if the worker claims tasks from one cluster, while its app may submit to another."""
    try:
        worker_addresses = parse_url(url or "").addresses
        app_addresses = parse_url(app_url or "").addresses
    except ValueError:
        return  # A URL is missing or invalid. An invalid URL is reported when it is used.
    if set(worker_addresses).isdisjoint(app_addresses):
        logging.getLogger("taskq.worker").warning(
            "This worker takes tasks from %s, but its app submits to %s. If these are different"
            " clusters, set %s instead of --url.",
            worker_addresses[0],
            app_addresses[0],
            APP_URL_VARIABLE,
        )


def start_log(as_json: bool, level: str | None = None) -> None:
    """Writes the log to standard error, unless the program has configured logging."""
    configure(log_handler(as_json, sturdy_stream(2)), level)  # File descriptor 2 is standard error.


def log_handler(as_json: bool, stream: TextIO) -> logging.Handler:
    """Returns a logging handler that writes to `stream`, as JSON or as plain text."""
    handler = logging.StreamHandler(stream)
    handler.setFormatter(JsonLines() if as_json else TextLines())
    return handler


class JsonLines(logging.Formatter):
    """Formats log records as JSON with "time", "level", "message", and any traceback as "error"."""

    def format(self, record: logging.LogRecord) -> str:
        """Returns the record as one line of JSON."""
        document: dict[str, Any] = {
            "time": datetime.fromtimestamp(record.created, UTC),
            "level": record.levelname.lower(),
            "message": record.getMessage(),
        }
        if record.exc_info:
            document["error"] = self.formatException(record.exc_info)
        elif record.exc_text:  # A record from a child process has its traceback as text.
            document["error"] = record.exc_text
        return json_text(document)
