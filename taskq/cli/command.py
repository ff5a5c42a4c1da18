"""Shared by all commands: how an error ends a command, and the options for a cluster."""

from __future__ import annotations

import os
import re
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import wraps
from pathlib import Path
from typing import Any, TypeVar
from uuid import UUID

import click
from click.core import ParameterSource

from taskq.cli import exits
from taskq.cli.terminal.output import DEBUG_VARIABLE, ask, debugging, note, print_json_line
from taskq.client import Client
from taskq.client.leases.heartbeats import WorkerLost
from taskq.client.network.credential import KEY_VARIABLE
from taskq.client.network.tls import VARIABLES
from taskq.errors import (
    ConnectionFailed,
    ErrorCode,
    NotFound,
    OutcomeUnknown,
    PermissionDenied,
    ProtocolError,
    RequestRefused,
    TaskError,
    TaskqError,
)
from taskq.text.duration import duration_warning, parse_duration
from taskq.text.refusal_text import parse_non_empty_queue
from taskq.text.spelling import strange_signs

# A person waits for an answer: shorter than the client library's own deadline.
REQUEST_TIMEOUT = "5s"
URL_VARIABLE = "TASKQ_URL"

# Hyphens, dashes and a minus that are not the one of ASCII.
OTHER_DASHES = "\u2010\u2011\u2012\u2013\u2014\u2015\u2212"

# The name under which click's context holds the id of the command's task.
_TASK_ID = "taskq.task_id"
# Celery's ids are UUIDs of version 4, and those that taskq makes of version 7.
_RANDOM_TASK_ID = re.compile(r"\btask ([0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[0-9a-f-]{17})")
_NAME_FIRST = re.compile(r"[\w-]*(\d|\.\w)")

Function = TypeVar("Function", bound=Callable[..., Any])
Item = TypeVar("Item")
Done = TypeVar("Done")


class Failure(TaskqError):
    """Ends a command with a sentence and an exit code."""

    def __init__(self, message: str, code: int = exits.FAILED) -> None:
        super().__init__(message)
        self.code = code


class Command(click.Command):
    """A command whose errors become one plain sentence on standard error and an exit code; with
    `--json` also a document {"error": ...} on standard output."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Reads the command line. Refuses an option that begins with another dash than two hyphens:
        some editors replace them, and the option would be taken for an argument."""
        options = {name for param in self.params for name in param.opts}
        for given in args:
            meant = "--" + given.lstrip(OTHER_DASHES)
            if given[:1] in OTHER_DASHES and meant.partition("=")[0] in options:
                raise click.UsageError(f"{given} begins with {strange_signs(given)}: write {meant}")
        return super().parse_args(ctx, args)

    def invoke(self, ctx: click.Context) -> Any:
        """Runs the command."""
        # A shell replaces ~ only at the beginning of a word, not in --data=~/tasks.
        for name, value in ctx.params.items():
            if isinstance(value, Path) and not value.exists():
                ctx.params[name] = Path(os.path.expanduser(value))
        try:
            return super().invoke(ctx)
        except (click.ClickException, click.exceptions.Exit, click.Abort):
            raise
        except KeyboardInterrupt:
            note("")
            raise click.exceptions.Exit(exits.INTERRUPTED) from None
        except BrokenPipeError:
            # As with `| head`: the program that reads the output has read enough.
            _let_go_of_stdout()
            raise click.exceptions.Exit(exits.OK) from None
        except Exception as error:  # noqa: BLE001 - outermost: reported, and the command ends
            code = report(error, bool(ctx.params.get("as_json")), ctx.meta.get(_TASK_ID))
            raise click.exceptions.Exit(code) from None


class CommandGroup(click.Group):
    """A group of such commands."""

    command_class = Command

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Reads the command line. Without a subcommand, `list` is meant if there is one."""
        named = bool(args) and (args[0] in ctx.help_option_names or not args[0].startswith("-"))
        if not named and not ctx.resilient_parsing and "list" in self.commands:
            args = ["list", *args]
        return super().parse_args(ctx, args)


def concerns(task_id: UUID) -> None:
    """Sets the task of the running command. With `--json`, an error names it from now on."""
    click.get_current_context().meta[_TASK_ID] = task_id


def on_command_line(option: str) -> bool:
    """Whether an option of the running command was typed, and not taken from elsewhere."""
    return click.get_current_context().get_parameter_source(option) is ParameterSource.COMMANDLINE


def _let_go_of_stdout() -> None:
    """Replaces standard output, whose reader is gone, so that Python reports no error at exit."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), 1)


def report(error: BaseException, as_json: bool, task_id: UUID | None = None) -> int:
    """Prints an error and returns its exit code. `task_id` goes into the JSON document."""
    if debugging():
        note("".join(traceback.format_exception(error)))
    code = error.code if isinstance(error, Failure) else exit_code_of(error)
    text = sentence(error)
    if as_json:
        document: dict[str, Any] = {"kind": type(error).__name__, "message": text, "exit": code}
        if isinstance(error, RequestRefused):
            document |= {"code": str(getattr(error.code, "value", error.code))}
            document |= {"retry_after": error.retry_after}
        if task_id is not None:
            document |= {"id": task_id}
        print_json_line({"error": document})
    note(text)
    return code


def exit_code_of(error: BaseException) -> int:
    """The exit code for an error."""
    if isinstance(error, KeyboardInterrupt):
        return exits.INTERRUPTED
    if isinstance(error, OutcomeUnknown):
        return exits.UNKNOWN
    if isinstance(error, ConnectionFailed | WorkerLost | ProtocolError):
        return exits.UNREACHABLE
    if isinstance(error, TimeoutError):
        return exits.TIMED_OUT
    return exits.FAILED


def for_each(
    items: Sequence[Item], do: Callable[[Item], Done]
) -> tuple[list[Done], dict[Item, str], int]:
    """Calls `do` for each item. Returns the results, the errors by item, and the exit code. Errors
    are printed at once. If there is only one item, its error is raised."""
    done: list[Done] = []
    errors: dict[Item, str] = {}
    code = exits.OK
    for item in items:
        try:
            done.append(do(item))
        except TaskqError as error:
            if len(items) == 1:
                raise
            code = max(code, report(error, as_json=False))
            errors[item] = str(error)
    return done, errors, code


def sentence(error: BaseException) -> str:
    """An error as a sentence that says what to do."""
    text = str(error) or type(error).__name__
    if isinstance(error, Failure | TaskError) or "\n" in text:
        return text
    if isinstance(error, ConnectionFailed):
        hint = f" Is it running? Set its address with --url or {URL_VARIABLE}."
        has_answered = "certificate" in text
        return f"Cannot reach the cluster: {text}.{'' if has_answered else hint}"
    if isinstance(error, PermissionDenied):
        hint = ""
        if error.code == ErrorCode.UNAUTHENTICATED:
            hint = f" Set the key in {KEY_VARIABLE}, or in the URL, as KEY@ before the first host."
        return f"Not allowed: {text}.{hint}"
    if isinstance(error, NotFound) and (found := _RANDOM_TASK_ID.search(text)):
        hint = f"If this is the id of a Celery task, find its message with: taskq search {found[1]}"
        return f"{text[:1].upper()}{text[1:]}. {hint}"
    if isinstance(error, RequestRefused) and (queue := parse_non_empty_queue(text)):
        return f"{text[:1].upper()}{text[1:]}. {_how_to_empty(queue.name, queue.states)}"
    if isinstance(error, TaskqError | TimeoutError | ValueError):
        # A name at the beginning, such as taskq-1 or raft.peers, keeps its spelling.
        first = text[:1] if _NAME_FIRST.match(text) else text[:1].upper()
        return f"{first}{text[1:]}" + ("" if text.endswith((".", "]", "\n")) else ".")
    if isinstance(error, OSError) and error.strerror:
        return f"{f'{error.filename}: ' if error.filename else ''}{error.strerror}."
    return f"Unexpected {type(error).__name__}: {text}. {DEBUG_VARIABLE}=1 shows the traceback."


def _how_to_empty(queue: str, states: frozenset[str]) -> str:
    """Returns advice on how to empty a queue that has tasks in these states."""
    advice = []
    if states & {"ready", "scheduled", "retrying"}:
        advice.append(f"Cancel the waiting tasks with `taskq queues purge {queue}`.")
    if "scheduled" in states:
        advice.append(
            "Suspended workflows count as scheduled; to let them undo their steps, use"
            f" `taskq cancel --queue {queue}` instead."
        )
    if "leased" in states:
        advice.append(
            f"Wait for the running tasks, or stop them with `taskq cancel --queue {queue}`."
        )
    if "dead" in states:
        advice.append(f"Delete the dead tasks with `taskq dead delete --queue {queue}`.")
    return " ".join(advice)


def confirm(question: str, verb: str, done: str) -> None:
    """Asks before an action. Raises Failure unless the user answers yes."""
    if not ask(question):
        raise Failure(f"Nothing was {done}. Pass --yes to {verb} without confirmation.")


def warn(text: str) -> None:
    """Prints a warning on standard error. An empty text is ignored."""
    if text:
        note(f"Warning: {text}")


class _Duration(click.ParamType):  # type: ignore[type-arg]  # generic from click 8.3 on
    """Seconds, or a number with a unit."""

    name = "duration"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        """The value in seconds. For an invalid value it fails with a message that says what is
        allowed."""
        if isinstance(value, int | float):
            return float(value)
        try:
            seconds = parse_duration(value)
        except ValueError as error:
            self.fail(str(error), param, ctx)
        warn(duration_warning(value))
        return seconds


DURATION = _Duration()


def json_option(function: Function) -> Function:
    """Adds `--json` as the argument `as_json`."""
    return click.option(
        "--json", "as_json", is_flag=True, help="Print one JSON document on standard output."
    )(function)


def url_option(function: Function) -> Function:
    """Adds `--url`."""
    return click.option(
        "--url",
        envvar=URL_VARIABLE,
        show_envvar=True,
        metavar="URL",
        help="Cluster URL: taskq://KEY@host1:6379,host2. Default: taskq://127.0.0.1:6379.",
    )(function)


def cluster_options(function: Function) -> Function:
    """Adds the options of every command that talks to a cluster."""
    request_timeout = click.option(
        "--request-timeout",
        type=DURATION,
        default=REQUEST_TIMEOUT,
        show_default=True,
        help="How long to wait for an answer from the cluster.",
    )
    return url_option(request_timeout(json_option(function)))


def _wrong_place(text: str) -> click.BadParameter:
    """The error for an invalid setting. It names the variable if the mistake is there, else the
    url."""
    names, _, rest = text.partition(": ")
    if rest and set(names.split(", ")) <= {KEY_VARIABLE, *VARIABLES.values()}:
        return click.BadParameter(rest, param_hint=names)
    where = KEY_VARIABLE if text.startswith(KEY_VARIABLE) else f"--url / {URL_VARIABLE}"
    return click.BadParameter(text, param_hint=where)


@contextmanager
def connected(url: str | None, request_timeout_secs: float) -> Iterator[Client]:
    """A client for one command. An invalid url is a mistake on the command line."""
    try:
        client = Client(url, timeout=request_timeout_secs, name="taskq command line")
    except ValueError as error:
        raise _wrong_place(str(error)) from None
    with client:
        yield client


def pass_client(function: Callable[..., None]) -> Callable[..., None]:
    """Adds `cluster_options`, and passes the command a `client` instead of URL and time-out."""

    @wraps(function)
    def run(url: str | None, request_timeout: float, **others: Any) -> None:
        with connected(url, request_timeout) as client:
            function(client=client, **others)

    return cluster_options(run)
