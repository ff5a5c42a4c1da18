"""`taskq submit`: a task from flags, or with the options that its app gives it."""

from __future__ import annotations

import json
from collections.abc import Mapping
from functools import partial
from typing import Any, BinaryIO

import click

from taskq.app.application import App
from taskq.catalogue.function import ALL_NAMES, read_function, with_similar
from taskq.cli.apps import load_app, url_of
from taskq.cli.command import (
    DURATION,
    Command,
    cluster_options,
    concerns,
    connected,
    on_command_line,
)
from taskq.cli.completion import queue_names
from taskq.cli.submit.arguments import parse_arguments
from taskq.cli.submit.option_flags import task_flags
from taskq.cli.submit.payload_file import warn_unless_json
from taskq.cli.tasks.app_keys import AppKeys
from taskq.cli.tasks.task import result_document, wait_for_result, write_result
from taskq.cli.tasks.watch import TaskWatch
from taskq.cli.terminal.output import note, print_answer, print_json
from taskq.client import Client
from taskq.client.handle import TaskHandle
from taskq.client.submission import TaskSpec, make_command
from taskq.client.submitting.options import OPTION_OF_TERM
from taskq.errors import NotFound
from taskq.messages.catalogue import GetFunction
from taskq.primitives.slices import finish
from taskq.text.encoding import decode
from taskq.typed.codec import CONTENT_TYPE_HEADER, CONTENT_TYPE_JSON

BYTES = "application/octet-stream"


def payload_of(json_args: str | None, file: BinaryIO | None) -> tuple[bytes, dict[str, str]]:
    """Payload and headers. Raises click.UsageError if the options exclude each other."""
    if json_args is not None and file is not None:
        raise click.UsageError("--json-args and --file cannot be used together.")
    if file is not None:
        is_json = str(getattr(file, "name", "")).lower().endswith(".json")
        return file.read(), {CONTENT_TYPE_HEADER: CONTENT_TYPE_JSON if is_json else BYTES}
    if json_args is None:
        return b"", {}
    values = json_arguments(json_args)
    body = {"args": values} if isinstance(values, list) else {"kwargs": values}
    return json.dumps(body).encode(), {CONTENT_TYPE_HEADER: CONTENT_TYPE_JSON}


def with_headers(own: dict[str, str], given: dict[str, str]) -> dict[str, str]:
    """The headers of a payload with those of --header. As in HTTP, `Content-Type` sets the type."""
    types = {one.lower(): given[one] for one in given if one.lower() == CONTENT_TYPE_HEADER}
    return own | (types if own.get(CONTENT_TYPE_HEADER) == BYTES else {}) | given


def json_arguments(text: str) -> list[Any] | dict[str, Any]:
    """The arguments of `--json-args`. Raises click.BadParameter."""
    try:
        return parse_arguments(text)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--json-args") from None


def _check_terms(options: dict[str, Any]) -> None:
    """Raises click.UsageError if the options of flow control do not fit together."""
    try:
        make_command("any", b"", "", {name: options[name] for name in OPTION_OF_TERM.values()})
    except ValueError as error:
        raise click.UsageError(f"{error}.") from None


def tell_joined(handle: TaskHandle, *, as_json: bool) -> dict[str, Any]:
    """Says so if a submit has made no task. Returns the fields that say it in a document."""
    if handle.joined and not as_json:
        note("An earlier task has this unique key. No new task was created.")
    return {"joined": True} if handle.joined else {}


@click.command("submit", cls=Command)
@click.argument("queue", shell_complete=queue_names)
@click.argument("name", default="")
@click.option("--app", "app_name", metavar="MODULE:APP", help="Take queue and options of the task"
              " from its app: --app shop:app shop.greet.")  # fmt: skip
@click.option("--function", "is_function", is_flag=True, help="Apply the options that a worker has"
              " published for NAME, and check the arguments.")  # fmt: skip
@click.option("--json-args", metavar="JSON", help="Arguments: '[1, 2]' or '{\"path\": \"a.txt\"}'.")
@click.option("--file", type=click.File("rb"), help="File with the payload; - is standard input.")
@task_flags()
@click.option("--wait", is_flag=True, help="Wait for the task to end and write its result.")
@click.option("--no-output", is_flag=True, help="With --wait, do not show output and progress.")
@click.option("--timeout", type=DURATION, help="How long --wait waits. It does not limit a run.")
@cluster_options
def submit_command(
    queue: str,
    name: str,
    app_name: str | None,
    is_function: bool,
    json_args: str | None,
    file: BinaryIO | None,
    wait: bool,
    no_output: bool,
    timeout: float | None,
    url: str | None,
    request_timeout: float,
    as_json: bool,
    **options: Any,
) -> None:
    """Put a task into a queue and print its id.

    The task is on disk when the id is printed. With --wait, its output and progress go to standard
    error, and its result to standard output.

    \b
    taskq submit mails --json-args '["ann@example.org"]' --priority high
    taskq submit images resize --file photo.png --delay 5m
    taskq submit --function shop shop.greet --json-args '{"name": "Ann"}'
    taskq submit --app shop:app shop.greet --json-args '["Ann"]'

    With --function or --app, the options of @app.task apply unless a flag overrides them.
    --function takes them from the cluster, and reads --file as --json-args. --app imports them;
    then the first argument is the task. Otherwise the task has only the options of the flags.
    """
    payload, headers = payload_of(json_args, file)
    _check_waiting(wait, timeout, no_output)
    spec: TaskSpec | None = None
    keys = AppKeys()
    said = {option: value for option, value in options.items() if on_command_line(option)}
    _check_source(name, app_name, file, is_function=is_function)
    if app_name is not None:
        arguments = [] if json_args is None else json_arguments(json_args)
        spec, app = app_spec(app_name, (queue, name), arguments, said)
        url = url_of(app, url)
        keys = AppKeys(app.encryption)
    elif not is_function:
        _check_terms(options)
        options["headers"] = with_headers(headers, options["headers"])
        warn_unless_json(file, payload, options["headers"])
    with connected(url, request_timeout) as client:
        if is_function:
            arguments = _function_arguments(json_args, None if file is None else payload)
            spec = _function_spec(client, GetFunction(queue, name), arguments, said)
        if spec is None:
            handle = client.submit(queue, payload, name=name, **options)
        else:
            handle = client.submit_spec(spec)
        joined = tell_joined(handle, as_json=as_json)
        if not wait:
            print_answer({"id": handle.id, **joined}, str(handle.id), as_json)
            return
        # Printed in scripts, too: if the wait is interrupted, the id is known.
        note(f"Task {handle.id}: waiting for it to end.")
        concerns(handle.id)
        waiting = partial(wait_for_result, client, handle.id, timeout)
        watch = TaskWatch(client, handle.id, keys, request_timeout, timeout)
        result = waiting() if no_output else watch.show_during(waiting)
        result = keys.result(result, handle.id)
    if as_json:
        print_json(result_document(handle.id, result) | joined)
    else:
        write_result(result)


def _check_waiting(wait: bool, timeout: float | None, no_output: bool) -> None:
    if timeout is not None and not wait:
        raise click.UsageError("--timeout requires --wait.")
    if no_output and not wait:
        raise click.UsageError("--no-output requires --wait.")


def _check_source(
    name: str, app_name: str | None, file: BinaryIO | None, *, is_function: bool
) -> None:
    if is_function and (app_name is not None or not name):
        raise click.UsageError("--function requires QUEUE and NAME, and excludes --app.")
    if app_name is not None and file is not None:
        raise click.UsageError("--app requires the arguments as --json-args, not --file.")


def _function_arguments(json_args: str | None, file: bytes | None) -> list[Any] | dict[str, Any]:
    if file is None:
        return {} if json_args is None else json_arguments(json_args)
    try:
        return parse_arguments(decode(file))
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--file") from None


def _function_spec(
    client: Client,
    question: GetFunction,
    arguments: list[Any] | dict[str, Any],
    given: Mapping[str, Any],
) -> TaskSpec:
    """The task of a published function. Raises NotFound or click.UsageError."""
    try:
        function = read_function(client.call(question))
    except NotFound as error:
        known = client.call(ALL_NAMES).functions
        raise finish(with_similar(error, question.name, known)) from None
    options = {name: None if value in ("", ("",)) else value for name, value in given.items()}
    try:
        named = arguments if isinstance(arguments, dict) else function.by_name(arguments)
        return finish(function.spec(named, options))
    except (TypeError, ValueError) as error:
        raise click.UsageError(f"{error}.") from None


def app_spec(
    target: str,
    names: tuple[str, str],
    arguments: list[Any] | dict[str, Any],
    given: Mapping[str, Any],
) -> tuple[TaskSpec, App]:
    """What to submit, and the app. `names`: the queue and the task, or the task alone. `given`: the
    options of the command line, which override the task's own. Raises click.UsageError."""
    queue, name = names if names[1] else ("", names[0])
    app = load_app(target)
    task = app.tasks.get(name)
    if task is None:
        known = ", ".join(sorted(app.tasks)) or "none"
        raise click.UsageError(f"{target} has no task {name!r}. Its tasks: {known}.")
    options = {**given, "queue": queue} if queue else given
    try:
        chosen = task.options(**options)
        if isinstance(arguments, dict):
            return chosen.spec_of_data((), arguments), app
        return chosen.spec_of_data(arguments, {}), app
    except (TypeError, ValueError) as error:
        raise click.UsageError(f"{error}.") from None
