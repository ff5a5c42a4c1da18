"""`taskq submit`."""

from __future__ import annotations

import json
import re
from datetime import datetime
from typing import Any, BinaryIO

import click
from click.core import ParameterSource

from taskq.cli.command import DURATION, Command, cluster_options, concerns, connected
from taskq.cli.completion import queue_names
from taskq.cli.tasks.app_submission import app_spec
from taskq.cli.tasks.arguments import parse_arguments
from taskq.cli.tasks.task import result_document, wait_for_result, write_result
from taskq.cli.terminal.output import note, print_json, print_text
from taskq.client.features.term_arguments import TERM_ARGUMENTS
from taskq.client.features.terms import with_terms
from taskq.client.handle import TaskHandle
from taskq.client.submission import TaskSpec
from taskq.commands import SubmitTask
from taskq.functions.codec import CONTENT_TYPE_HEADER, CONTENT_TYPE_JSON
from taskq.terms import JOIN, REFUSE, REPLACE
from taskq.text.spelling import plain

BYTES = "application/octet-stream"


def payload_of(json_args: str | None, file: BinaryIO | None) -> tuple[bytes, dict[str, str]]:
    """Payload and headers. Raises click.UsageError if the options exclude each other."""
    if json_args is not None and file is not None:
        raise click.UsageError("--json-args and --file both give the payload; use one of them.")
    if file is not None:
        is_json = str(getattr(file, "name", "")).endswith(".json")
        return file.read(), {CONTENT_TYPE_HEADER: CONTENT_TYPE_JSON if is_json else BYTES}
    if json_args is None:
        return b"", {}
    values = json_arguments(json_args)
    body = {"args": values} if isinstance(values, list) else {"kwargs": values}
    return json.dumps(body).encode(), {CONTENT_TYPE_HEADER: CONTENT_TYPE_JSON}


def json_arguments(text: str) -> list[Any] | dict[str, Any]:
    """The arguments of `--json-args`. Raises click.BadParameter."""
    try:
        return parse_arguments(text)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--json-args") from None


def _is_said(option: str) -> bool:
    """Whether an option is on the command line."""
    name = "header_pairs" if option == "headers" else option
    return click.get_current_context().get_parameter_source(name) is ParameterSource.COMMANDLINE


def _check_terms(options: dict[str, Any]) -> None:
    """Raises click.UsageError if the options of flow control do not fit together."""
    try:
        with_terms(SubmitTask(None, ""), {name: options[name] for name in TERM_ARGUMENTS})
    except ValueError as error:
        raise click.UsageError(f"{error}.") from None


def priority_of(text: str) -> str | int:
    """A name, or a number from 0 to 255. Raises click.BadParameter."""
    word = plain(text).lower()
    if word in ("high", "normal", "low"):
        return word
    if re.fullmatch("[0-9]{1,9}", word) and int(word) <= 255:
        return int(word)
    raise click.BadParameter("high, normal, low or 0 to 255", param_hint="--priority")


def headers_of(pairs: tuple[str, ...]) -> dict[str, str]:
    """Headers of "name=value" options. Raises click.BadParameter."""
    headers = {}
    for pair in pairs:
        name, equals, value = pair.partition("=")
        if not equals or not name:
            raise click.BadParameter(f"{pair!r} is not name=value", param_hint="--header")
        headers[name] = value
    return headers


def moment_of(text: str | None) -> datetime | None:
    """An ISO date with a time zone. Raises click.BadParameter."""
    if text is None:
        return None
    text = plain(text).upper()
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        example = "2027-01-31T08:00:00+01:00, or Z for UTC"
        what = f"{text} is not a date with a time and a time zone, such as {example}"
        raise click.BadParameter(what, param_hint="--run-at") from None
    if moment.tzinfo is None:
        text = moment.isoformat()  # a date without a time means the beginning of that day
        raise click.BadParameter(
            f"{text} has no time zone; write {text}Z for UTC or {text}+01:00", param_hint="--run-at"
        )
    return moment


def tell_joined(handle: TaskHandle, *, as_json: bool) -> dict[str, Any]:
    """Says so if a submit has made no task. Returns the fields that say it in a document."""
    if handle.joined and not as_json:
        note("An earlier task has this unique key. No new one was made.")
    return {"joined": True} if handle.joined else {}


@click.command("submit", cls=Command)
@click.argument("queue", shell_complete=queue_names)
@click.argument("name", default="")
@click.option("--app", "app_name", metavar="MODULE:APP", help="Take queue and options of the task"
              " from its app: --app shop:app shop.greet.")  # fmt: skip
@click.option("--json-args", metavar="JSON", help="Arguments: '[1, 2]' or '{\"path\": \"a.txt\"}'.")
@click.option("--file", type=click.File("rb"), help="File with the payload; - is standard input.")
@click.option("--priority", default="normal", metavar="P", help="high, normal, low or 0 to 255.")
@click.option("--delay", type=DURATION, help="Start after this time at the earliest, e.g. 5s.")
@click.option("--run-at", metavar="DATE", help="Earliest start, e.g. 2027-01-31T08:00:00+01:00.")
@click.option("--ttl", type=DURATION, help="The task expires if it waits longer than this.")
@click.option("--run-timeout", type=DURATION, help="How long one run may take.")
@click.option("--max-retries", type=click.IntRange(0), default=3, show_default=True)
@click.option("--header", "header_pairs", multiple=True, metavar="NAME=VALUE", help="Repeatable.")
@click.option("--id", "task_id", type=click.UUID, help="Task id. Used twice, it makes one task.")
@click.option("--unique", metavar="KEY", help="Only one task of the queue has this key at a time.")
@click.option("--unique-for", type=DURATION, help="A completed task keeps its key so long.")
@click.option("--on-conflict", type=click.Choice([JOIN, REFUSE, REPLACE], case_sensitive=False))
@click.option("--debounce", type=DURATION, help="Start so long after the last submit of the key.")
@click.option("--debounce-max", type=DURATION, help="But at most so long after the first.")
@click.option("--lane", help="The tenant. Lanes share the workers by time worked.")
@click.option("--lane-concurrency", type=click.IntRange(1), help="Runs of the lane at once.")
@click.option("--limit", "limits", multiple=True, metavar="NAME", help="Counts against this limit.")
@click.option("--notify", metavar="URL", help="A webhook that is told when the task ends.")
@click.option("--wait", is_flag=True, help="Wait for the task to end and write its result.")
@click.option("--timeout", type=DURATION, help="With --wait: how long to wait at most.")
@cluster_options
def submit_command(
    queue: str,
    name: str,
    app_name: str | None,
    json_args: str | None,
    file: BinaryIO | None,
    priority: str,
    run_at: str | None,
    header_pairs: tuple[str, ...],
    wait: bool,
    timeout: float | None,
    url: str | None,
    request_timeout: float,
    as_json: bool,
    **options: Any,
) -> None:
    """Put a task into a queue and print its id.

    The task is on disk when the id is printed.

    \b
    taskq submit mails --json-args '["ann@example.org"]' --priority high
    taskq submit images resize --file photo.png --delay 5m
    taskq submit --app shop:app shop.greet --json-args '["Ann"]'

    With --app the first argument is the task, and everything that the command line does not say is
    as the app has it: queue, priority, retries, time-outs.
    """
    payload, headers = payload_of(json_args, file)
    headers |= headers_of(header_pairs)
    options |= {"priority": priority_of(priority), "run_at": moment_of(run_at), "headers": headers}
    if timeout is not None and not wait:
        raise click.UsageError("--timeout needs --wait.")
    spec: TaskSpec | None = None
    if app_name is not None:
        if file is not None:
            raise click.UsageError("--app needs the arguments as --json-args, not --file.")
        options["headers"] = headers_of(header_pairs)
        said = {option: value for option, value in options.items() if _is_said(option)}
        arguments = [] if json_args is None else json_arguments(json_args)
        spec, app_url = app_spec(app_name, (queue, name), arguments, said)
        url = url if _is_said("url") else app_url or url
    else:
        _check_terms(options)
    with connected(url, request_timeout) as client:
        if spec is None:
            handle = client.submit(queue, payload, name=name, **options)
        else:
            handle = client.submit_spec(spec)
        joined = tell_joined(handle, as_json=as_json)
        if not wait:
            print_json({"id": handle.id, **joined}) if as_json else print_text(str(handle.id))
            return
        # Printed in scripts, too: if the wait is interrupted, the id is known.
        note(f"Task {handle.id}: waiting for it to end.")
        concerns(handle.id)
        result = wait_for_result(client, handle.id, timeout)
    if as_json:
        print_json(result_document(handle.id, result) | joined)
    else:
        write_result(result)
