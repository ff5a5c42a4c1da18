"""Implements `taskq submit`.

A task gets the options on the command line, and otherwise those that a worker has published to the
cluster. With `--app`, it gets those in the app's code instead. With `--function`, the function must
be published, and the arguments are validated.
"""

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
    connected,
    set_current_task,
)
from taskq.cli.completion import queue_names
from taskq.cli.submit.arguments import parse_arguments
from taskq.cli.submit.option_flags import empty_as_none, given_flags, task_flags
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
    """Returns the payload and its headers, from either `--json-args` or `--file`.

    Raises click.UsageError if both options are given.
    """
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


def with_headers(payload_headers: dict[str, str], user_headers: dict[str, str]) -> dict[str, str]:
    """Merges the headers from `payload_of` with the headers from `--header`.

    A binary file has the generic content type `BYTES`. The user can override that type with a
    header named `Content-Type`, in upper or lower case.
    """
    headers = dict(payload_headers)
    if payload_headers.get(CONTENT_TYPE_HEADER) == BYTES:
        for name, value in user_headers.items():
            if name.lower() == CONTENT_TYPE_HEADER:
                headers[CONTENT_TYPE_HEADER] = value
    return headers | user_headers


def json_arguments(text: str) -> list[Any] | dict[str, Any]:
    """Parses the value of `--json-args`. Raises click.BadParameter if it is invalid."""
    try:
        return parse_arguments(text)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--json-args") from None


def _check_flow_options(options: dict[str, Any]) -> None:
    """Raises click.UsageError if flow control options, such as `--unique`, are inconsistent."""
    try:
        # Building a dummy request runs the client's validation.
        checked_options = {name: options[name] for name in options.keys() & OPTION_OF_TERM.values()}
        make_command(queue="any", payload=b"", name="", options=checked_options)
    except ValueError as error:
        raise click.UsageError(f"{error}.") from None


def report_joined(handle: TaskHandle, *, as_json: bool) -> dict[str, Any]:
    """Tells the user if a submit created no task, because another task has the same unique key.

    Prints a note unless `as_json` is set. Returns the fields to add to the JSON output.
    """
    if handle.joined and not as_json:
        note("An earlier task has this unique key. No new task was created.")
    return {"joined": True} if handle.joined else {}


@click.command("submit", cls=Command)
@click.argument("queue", shell_complete=queue_names)
@click.argument("name", default="")
@click.option(
    "--app",
    "app_name",
    metavar="MODULE:APP",
    help="Take queue and options of the task from its app: --app shop:app shop.greet.",
)
@click.option(
    "--function",
    "is_function",
    is_flag=True,
    help="Require that a worker has published NAME, and check the arguments.",
)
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

    The options of @app.task apply unless a flag overrides them. They come from the cluster, where
    workers publish them. --function also checks the arguments, and treats the content of --file
    like --json-args. --app imports the options from your code, and takes the task's name as the
    first argument.
    """
    payload, headers = payload_of(json_args, file)
    _check_waiting(wait, timeout, no_output)
    # --app and --function build a `TaskSpec`. Without them, `payload` is submitted directly.
    spec: TaskSpec | None = None
    keys = AppKeys()  # Decrypts the output and the result. Without --app, it has no keys.
    explicit_options = given_flags(options)
    _check_source(name, app_name, file, is_function=is_function)
    if app_name is not None:
        arguments = [] if json_args is None else json_arguments(json_args)
        spec, app = app_spec(app_name, (queue, name), arguments, explicit_options)
        url = url_of(app, url)
        keys = AppKeys(app.encryption)
    elif not is_function:
        headers = with_headers(headers, options["headers"])
        options = empty_as_none(explicit_options) | {"headers": headers}
        _check_flow_options(options)
        warn_unless_json(file, payload, headers)
    with connected(url, request_timeout) as client:
        if is_function:
            arguments = _function_arguments(json_args, file, payload)
            spec = _function_spec(client, GetFunction(queue, name), arguments, explicit_options)
        if spec is None:
            handle = client.submit(queue, payload, name=name, **options)
        else:
            handle = client.submit_spec(spec)
        joined_fields = report_joined(handle, as_json=as_json)
        if not wait:
            print_answer({"id": handle.id, **joined_fields}, str(handle.id), as_json)
            return
        # Always print the id, so that the task can be found if the wait is interrupted.
        note(f"Task {handle.id}: waiting for it to end.")
        set_current_task(handle.id)
        await_result = partial(wait_for_result, client, handle.id, timeout)
        watch = TaskWatch(client, handle.id, keys, request_timeout, timeout)
        result = await_result() if no_output else watch.show_during(await_result)
        result = keys.result(result, handle.id)
    if as_json:
        print_json(result_document(handle.id, result) | joined_fields)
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


def _function_arguments(
    json_args: str | None, file: BinaryIO | None, file_content: bytes
) -> list[Any] | dict[str, Any]:
    if file is None:
        return {} if json_args is None else json_arguments(json_args)
    try:
        return parse_arguments(decode(file_content))
    except ValueError as error:
        option = f"--file {getattr(file, 'name', '-')}"
        raise click.BadParameter(str(error), param_hint=option) from None


def _function_spec(
    client: Client,
    request: GetFunction,
    arguments: list[Any] | dict[str, Any],
    overrides: Mapping[str, Any],
) -> TaskSpec:
    """Builds a task for a published function.

    Raises NotFound for an unknown function, and click.UsageError for invalid arguments or options.
    """
    try:
        function = read_function(client.call(request))
    except NotFound as error:
        known = client.call(ALL_NAMES).functions
        # Suggest similar names. `with_similar` is a generator, which `finish` runs to its end.
        raise finish(with_similar(error, request.name, known)) from None
    try:
        if not isinstance(arguments, dict):
            arguments = function.by_name(arguments)
        return finish(function.spec(arguments, empty_as_none(overrides)))
    except (TypeError, ValueError) as error:
        raise click.UsageError(f"{error}.") from None


def app_spec(
    target: str,
    names: tuple[str, str],
    arguments: list[Any] | dict[str, Any],
    overrides: Mapping[str, Any],
) -> tuple[TaskSpec, App]:
    """Loads the app at `target`, and returns the task to submit together with the app.

    `names` holds the positional arguments of `taskq submit`. The queue is optional with `--app`, so
    `names` is either (queue, task name) or (task name, ""). `overrides` replaces options of the
    task. Raises click.UsageError if the task is unknown or the arguments are invalid.
    """
    first_argument, second_argument = names
    if second_argument:
        queue = first_argument
        name = second_argument
    else:
        queue = ""
        name = first_argument
    app = load_app(target)
    task = app.tasks.get(name)
    if task is None:
        known = ", ".join(sorted(app.tasks)) or "none"
        raise click.UsageError(f"{target} has no task {name!r}. Its tasks: {known}.")
    options = {**overrides, "queue": queue} if queue else overrides
    try:
        configured_task = task.options(**options)
        if isinstance(arguments, dict):
            return configured_task.spec_of_data((), arguments), app
        return configured_task.spec_of_data(arguments, {}), app
    except (TypeError, ValueError) as error:
        raise click.UsageError(f"{error}.") from None
