"""`taskq signal`: gives a workflow a signal."""

from __future__ import annotations

import os
import sys
from uuid import UUID, uuid4

import click

from taskq import sealed
from taskq.cli import exits
from taskq.cli.apps import load_app, url_of
from taskq.cli.command import (
    Command,
    Failure,
    cluster_options,
    concerns,
    connected,
)
from taskq.cli.completion import queue_names
from taskq.cli.submit.arguments import parse_value
from taskq.cli.tasks.task_id import TASK_ID, whole
from taskq.cli.terminal.output import print_answer
from taskq.client import Client
from taskq.errors import OutcomeUnknown
from taskq.messages.steps import NAME_SIZE_MAX, SEPARATOR, VALUE_SIZE_MAX, is_name
from taskq.typed.codec import JSON


@click.command("signal", cls=Command)
@click.argument("words", metavar="[ID] NAME [VALUE]", nargs=-1)
@click.option("--unique", metavar="KEY", help="Instead of ID: the task that has this unique key.")
@click.option("--queue", help="The queue of --unique.", shell_complete=queue_names)
@click.option("--key", help="Signals with the same name and key count once. Default: a new key.")
@click.option("--text", "is_text", is_flag=True, help="VALUE is a string, not JSON.")
@click.option("--app", "app_name", metavar="MODULE:APP", help="Encrypt VALUE with this app's key.")
@click.option("--clear", "is_clear", is_flag=True, help="Send it unencrypted to an encrypted task.")
@cluster_options
def signal_command(
    words: tuple[str, ...],
    unique: str | None,
    queue: str | None,
    key: str | None,
    is_text: bool,
    app_name: str | None,
    is_clear: bool,
    url: str | None,
    request_timeout: float,
    as_json: bool,
) -> None:
    """Send a signal to a workflow.

    VALUE is JSON, by default null; - reads it from standard input. The workflow keeps the signal
    until it waits for it.

    \b
    taskq signal 019c8f3e-52a4 approved '{"by": "Ann"}' --key click-5
    taskq signal --queue orders --unique order-17 approved --text Ann
    """
    if (unique is None) != (queue is None):
        raise click.UsageError("--unique and --queue must be given together.")
    rest = words if unique is not None else words[1:]
    if not 1 <= len(rest) <= 2:
        raise click.UsageError("Specify ID or --unique, the signal's name, and at most one value.")
    if is_text and not rest[1:]:
        raise click.UsageError("--text requires a VALUE.")
    if is_clear and app_name is not None:
        raise click.UsageError("--clear and --app cannot be given together.")
    name, key = rest[0], uuid4().hex if key is None else key
    _check(name, key)
    encryption = None
    if app_name is not None:
        app = load_app(app_name)
        encryption, url = app.encryption, url_of(app, url)
    size_max = VALUE_SIZE_MAX - (0 if encryption is None else sealed.OVERHEAD)
    value = _value(rest[1], is_text, size_max) if rest[1:] else JSON.encode(None)
    task_id: UUID
    with connected(url, request_timeout) as client:
        if unique is not None and queue is not None:
            task_id = client.steps.holder(queue, unique)
        else:
            task_id = whole(client, TASK_ID.convert(words[0], None, click.get_current_context()))
        concerns(task_id)
        if encryption is not None:
            value = encryption.first.seal(value, sealed.SIGNAL, name.encode(), task_id.bytes)
        elif not is_clear:
            _refuse_if_encrypted(client, task_id)
        try:
            is_new = client.steps.signal(task_id, name, value, key=key)
        except OutcomeUnknown as error:
            again = f"It counts only once if you send it again to {task_id} with --key {key}"
            text = f"The signal may have arrived: {error}. {again}."
            raise Failure(text, exits.UNKNOWN) from None
    text = f"Signal {name} sent to task {task_id}."
    if not is_new:
        text = f"Task {task_id} already has the signal {name} with this key; nothing has changed."
    print_answer({"id": task_id, "name": name, "key": key, "known": not is_new}, text, as_json)


def _refuse_if_encrypted(client: Client, task_id: UUID) -> None:
    """The cluster would store the value in the clear, and most such workflows would die of it."""
    if sealed.is_encrypted(client.status(task_id, args=False).headers):
        raise click.UsageError(
            f"Task {task_id} is encrypted. Pass --app with its app, "
            "or --clear if that app has accept_clear=True."
        )


def _check(name: str, key: str) -> None:
    for hint, text in (("NAME", name), ("--key", key)):
        if not is_name(text):
            problem = f"must have 1 to {NAME_SIZE_MAX} printable characters"
            raise click.BadParameter(problem, param_hint=hint)
    if SEPARATOR in name:
        raise click.BadParameter(f"must not contain {SEPARATOR}", param_hint="NAME")


def _value(given: str, is_text: bool, size_max: int) -> bytes:
    data = sys.stdin.buffer.read(2 * VALUE_SIZE_MAX + 1) if given == "-" else os.fsencode(given)
    too_large = f"is too large: a signal may have {size_max:,} bytes"
    try:
        if len(data) > 2 * VALUE_SIZE_MAX:
            raise ValueError(too_large)
        text = data.decode("utf-8-sig")
        value = JSON.encode(text if is_text else parse_value(text, "; for a string, pass --text"))
        if len(value) > size_max:
            raise ValueError(too_large)
    except UnicodeDecodeError:
        raise click.BadParameter("is not UTF-8 text", param_hint="VALUE") from None
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="VALUE") from None
    return value
