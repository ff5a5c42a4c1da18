"""Provides the error handling and the connection options that all commands share.

Commands use the class `Command`, which turns an exception into a message and an exit code. Commands
that connect to a cluster add `pass_client` or `cluster_options`.
"""

import os
import re
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import wraps
from pathlib import Path
from typing import Any
from uuid import UUID

import click
from click.core import ParameterSource

from taskq.cli import exits
from taskq.cli.terminal.output import DEBUG_VARIABLE, ask, debugging, note, print_json_line
from taskq.client import Client
from taskq.client.leases.heartbeats import WorkerLost
from taskq.client.network.credential import KEY_VARIABLE, parse_key_error
from taskq.client.network.old_nodes import NodeTooOld
from taskq.client.network.tls import is_tls_error, parse_variable_error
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
from taskq.text.duration import parse_duration
from taskq.text.refusal_text import parse_no_task, parse_non_empty_queue
from taskq.text.spelling import strange_signs

# This is shorter than the client library's default, because a person is waiting.
REQUEST_TIMEOUT = "5s"
URL_VARIABLE = "TASKQ_URL"

# Unicode characters that look like the ASCII hyphen.
OTHER_DASHES = "\u2010\u2011\u2012\u2013\u2014\u2015\u2212"

# The key in click's `Context.meta` for the id of the task that the command acts on.
_TASK_ID = "taskq.task_id"
# The version of the UUIDs that Celery generates. taskq generates version 7.
_CELERY_UUID_VERSION = 4
# Matches a message that begins with an identifier, such as "taskq-1" or "raft.peers". Such a
# message must not be capitalized.
_LEADING_NAME = re.compile(r"[\w-]*(\d|\.\w)")


class Failure(TaskqError):
    """An error that ends a command. `message` is printed unchanged, and `code` is the exit code."""

    def __init__(self, message: str, code: int = exits.FAILED) -> None:
        super().__init__(message)
        self.code = code


class Command(click.Command):
    """A click command that reports an exception as a message on standard error and an exit code.

    With `--json`, it also prints the document `{"error": ...}` on standard output.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parses the arguments, and rejects options that begin with a typographic dash.

        Some editors replace "--" with a dash. Click would treat the result as a positional
        argument.
        """
        options = {name for param in self.params for name in param.opts}
        for argument in args:
            intended = "--" + argument.lstrip(OTHER_DASHES)
            option_name, _, _ = intended.partition("=")
            if argument[:1] in OTHER_DASHES and option_name in options:
                raise click.UsageError(
                    f"{argument} begins with {strange_signs(argument)}: write {intended}"
                )
        return super().parse_args(ctx, args)

    def invoke(self, ctx: click.Context) -> object:
        """Runs the command, and converts its exceptions to exit codes."""
        # Expand ~ in paths, because a shell does not expand it in --data=~/tasks.
        for name, value in ctx.params.items():
            if isinstance(value, Path) and not value.exists():
                ctx.params[name] = Path(os.path.expanduser(value))
        try:
            return super().invoke(ctx)
        except click.ClickException, click.exceptions.Exit, click.Abort:
            raise
        except KeyboardInterrupt:
            note("")
            raise click.exceptions.Exit(exits.INTERRUPTED) from None
        except BrokenPipeError:
            # The reader has closed the pipe, as `head` does. This is not an error.
            _discard_stdout()
            raise click.exceptions.Exit(exits.OK) from None
        except Exception as error:  # noqa: BLE001 - outermost: reported, and the command ends
            code = report(error, bool(ctx.params.get("as_json")), ctx.meta.get(_TASK_ID))
            raise click.exceptions.Exit(code) from None


class CommandGroup(click.Group):
    """A click group whose subcommands are instances of `Command`."""

    command_class = Command

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parses the arguments. If the group has a `list` subcommand, that is the default."""
        asks_for_help = bool(args) and args[0] in ctx.help_option_names
        has_subcommand = bool(args) and not args[0].startswith("-")
        # Click sets `resilient_parsing` during shell completion.
        needs_default = not (asks_for_help or has_subcommand or ctx.resilient_parsing)
        if needs_default and "list" in self.commands:
            args = ["list", *args]
        return super().parse_args(ctx, args)


def set_current_task(task_id: UUID) -> None:
    """Records which task the command acts on, so that a later JSON error includes its id."""
    click.get_current_context().meta[_TASK_ID] = task_id


def on_command_line(option: str) -> bool:
    """Returns whether `option` came from the command line, rather than a variable or a default."""
    return click.get_current_context().get_parameter_source(option) is ParameterSource.COMMANDLINE


def _discard_stdout() -> None:
    """Redirects standard output to the null device, so that a broken pipe is silent at exit."""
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
            # `error.code` is either an enum member or a plain string.
            document |= {"code": str(getattr(error.code, "value", error.code))}
            document |= {"retry_after": error.retry_after}
        if task_id is not None:
            document |= {"id": task_id}
        print_json_line({"error": document})
    note(text)
    return code


def exit_code_of(error: BaseException) -> int:
    """Returns the exit code for an exception."""
    if isinstance(error, KeyboardInterrupt):
        return exits.INTERRUPTED
    if isinstance(error, OutcomeUnknown):
        return exits.UNKNOWN
    if isinstance(error, ConnectionFailed | WorkerLost | ProtocolError):
        return exits.UNREACHABLE
    if isinstance(error, TimeoutError):
        return exits.TIMED_OUT
    return exits.FAILED


def for_each[Item, Result](
    items: Sequence[Item], action: Callable[[Item], Result]
) -> tuple[list[Result], dict[Item, str], int]:
    """Calls `action` for each item, and continues after a TaskqError.

    Returns the results, the error messages by item, and the highest exit code. Each error is
    printed immediately. If there is only one item, its error is raised instead.
    """
    results: list[Result] = []
    errors: dict[Item, str] = {}
    code = exits.OK
    for item in items:
        try:
            results.append(action(item))
        except TaskqError as error:
            if len(items) == 1:
                raise
            code = max(code, report(error, as_json=False))
            errors[item] = str(error)
    return results, errors, code


def _connection_sentence(error: ConnectionFailed) -> str:
    if isinstance(error, NodeTooOld):
        return f"The cluster is too old: {error}."
    hint = f" Is it running? Set its address with --url or {URL_VARIABLE}."
    if is_tls_error(str(error)):
        hint = ""  # The TLS handshake began, so a server is running at this address.
    return f"Cannot reach the cluster: {error}.{hint}"


def sentence(error: BaseException) -> str:
    """Formats an exception for the user, with advice on how to fix the common errors."""
    text = str(error) or type(error).__name__
    if isinstance(error, Failure | TaskError) or "\n" in text:
        return text
    if isinstance(error, ConnectionFailed):
        return _connection_sentence(error)
    if isinstance(error, PermissionDenied):
        hint = ""
        if error.code == ErrorCode.UNAUTHENTICATED:
            # A node in protected mode also sends this code, and accepts no key.
            hint = (
                f" If the cluster has API keys, set yours in {KEY_VARIABLE}, or in the URL, as KEY@"
                " before the first host."
            )
        return f"Not allowed: {text}.{hint}"
    capitalized = text[:1].upper() + text[1:]
    if isinstance(error, NotFound):
        task_id = parse_no_task(text)
        if task_id and UUID(task_id).version == _CELERY_UUID_VERSION:
            return (
                f"{capitalized}. If this is the id of a Celery task, find its message with:"
                f" taskq search {task_id}"
            )
    if isinstance(error, RequestRefused):
        queue = parse_non_empty_queue(text)
        if queue:
            return f"{capitalized}. {_how_to_empty(queue.name, queue.states)}"
    if isinstance(error, TaskqError | TimeoutError | ValueError):
        if not _LEADING_NAME.match(text):
            text = capitalized
        return _with_full_stop(text)
    if isinstance(error, OSError) and error.strerror:
        if error.filename:
            return f"{error.filename}: {error.strerror}."
        return f"{error.strerror}."
    return f"Unexpected {type(error).__name__}: {text}. {DEBUG_VARIABLE}=1 shows the traceback."


def _with_full_stop(text: str) -> str:
    if text.endswith((".", "]", "\n")):
        return text
    return text + "."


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
    """Asks for confirmation, and raises Failure unless the user answers yes.

    `verb` and `done` name the action in the error message, such as "delete" and "deleted".
    """
    if not ask(question):
        raise Failure(f"Nothing was {done}. Pass --yes to {verb} without confirmation.")


def warn(text: str) -> None:
    """Prints a warning on standard error. An empty text is ignored."""
    if text:
        note(f"Warning: {text}")


class _Duration(click.ParamType):  # type: ignore[type-arg]  # generic from click 8.3 on
    """A click parameter type that accepts seconds, or a number with a unit such as "5m"."""

    name = "duration"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        """Returns the duration in seconds. Raises click.BadParameter if the value is invalid."""
        if isinstance(value, int | float):
            return float(value)
        try:
            return parse_duration(value)
        except ValueError as error:
            self.fail(str(error), param, ctx)


DURATION = _Duration()


def json_option[Function: Callable[..., Any]](function: Function) -> Function:
    """Adds `--json` as the argument `as_json`."""
    return click.option(
        "--json", "as_json", is_flag=True, help="Print one JSON document on standard output."
    )(function)


def url_option[Function: Callable[..., Any]](function: Function) -> Function:
    """Adds `--url`."""
    return click.option(
        "--url",
        envvar=URL_VARIABLE,
        show_envvar=True,
        metavar="URL",
        help="Cluster URL: taskq://KEY@host1:6379,host2. Default: taskq://127.0.0.1:6379.",
    )(function)


def cluster_options[Function: Callable[..., Any]](function: Function) -> Function:
    """Adds the options of every command that talks to a cluster."""
    request_timeout = click.option(
        "--request-timeout",
        type=DURATION,
        default=REQUEST_TIMEOUT,
        show_default=True,
        help="How long to wait for an answer from the cluster.",
    )
    return url_option(request_timeout(json_option(function)))


def _connection_setting_error(text: str) -> click.BadParameter:
    """Converts the client's message about an invalid setting to a usage error.

    The usage error names the environment variables for the API key or TLS if they are at fault.
    Otherwise it names `--url`.
    """
    key_problem = parse_key_error(text)
    if key_problem:
        return click.BadParameter(key_problem, param_hint=KEY_VARIABLE)
    tls_error = parse_variable_error(text)
    if tls_error:
        variables, problem = tls_error
        return click.BadParameter(problem, param_hint=variables)
    return click.BadParameter(text, param_hint=f"--url / {URL_VARIABLE}")


@contextmanager
def connected(url: str | None, request_timeout_secs: float) -> Iterator[Client]:
    """Yields a client and closes it afterwards. Raises click.BadParameter for an invalid URL."""
    try:
        client = Client(url, timeout=request_timeout_secs, name="taskq command line")
    except ValueError as error:
        raise _connection_setting_error(str(error)) from None
    with client:
        yield client


def pass_client(function: Callable[..., None]) -> Callable[..., None]:
    """Adds `cluster_options`, and passes the command a `client` instead of URL and timeout."""

    @wraps(function)
    def run(url: str | None, request_timeout: float, **others: object) -> None:
        with connected(url, request_timeout) as client:
            function(client=client, **others)

    return cluster_options(run)
