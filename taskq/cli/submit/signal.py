"""Implements `taskq signal`, which sends a named value to a workflow.

The receiver is identified by its task id or by its unique key. With `--start`, the workflow is
submitted first if necessary. With `--ask`, the command waits for the workflow's answer.

A signal also has a deduplication key (`--key`), which is unrelated to the receiver's unique key. A
signal that is sent again with the same name and `--key` is delivered only once.
"""

import os
import sys
from contextlib import suppress
from functools import partial
from shlex import quote
from typing import Any
from uuid import UUID, uuid4

import click

from taskq.catalogue.function import find_function
from taskq.cli import exits
from taskq.cli.apps import load_app, url_of
from taskq.cli.command import (
    DURATION,
    Command,
    Failure,
    cluster_options,
    connected,
    sentence,
    set_current_task,
)
from taskq.cli.completion import queue_names
from taskq.cli.submit.arguments import parse_value
from taskq.cli.tasks.task import with_cause
from taskq.cli.tasks.task_id import TASK_ID, resolve_id
from taskq.cli.terminal.output import note, print_answer, print_json, write_bytes
from taskq.client import Client
from taskq.client.core import finish, thread_core
from taskq.client.features.talking import TimeLimit, wait_for_answer
from taskq.errors import ErrorCode, InvalidRequest, NotFound, OutcomeUnknown
from taskq.functions.encryption import Encrypted, opened
from taskq.limits import CONTENT_SIZE_MAX
from taskq.messages import sealed
from taskq.messages.flow import NewTask
from taskq.messages.mailbox import Answer, Deliver, ReadAnswer
from taskq.messages.steps import NAME_SIZE_MAX, SEPARATOR, VALUE_SIZE_MAX, is_name
from taskq.primitives import slices
from taskq.text.duration import duration_text
from taskq.text.encoding import decode
from taskq.typed.codec import JSON, bare


@click.command("signal", cls=Command)
@click.argument("arguments", metavar="[ID] NAME [VALUE]", nargs=-1)
@click.option("--unique", metavar="KEY", help="Instead of ID: the task that has this unique key.")
@click.option("--queue", help="The queue of --unique.", shell_complete=queue_names)
@click.option("--key", help="Signals with the same name and key count once. Default: a new key.")
@click.option("--text", "is_text", is_flag=True, help="VALUE is a string, not JSON.")
@click.option(
    "--check",
    "is_checked",
    is_flag=True,
    help="Refuse a VALUE that does not fit the type that the workflow has published.",
)
@click.option("--app", "app_name", metavar="MODULE:APP", help="Use this app's keys and URL.")
@click.option("--clear", "is_clear", is_flag=True, help="Send it unencrypted to an encrypted task.")
@click.option(
    "--start",
    metavar="WORKFLOW",
    help="Instead of ID: a workflow of --app. It is"
    " submitted first, unless a task with its unique key takes the signal.",
)
@click.option("--json-args", metavar="JSON", help="The arguments of --start, as for submit.")
@click.option("--ask", is_flag=True, help="Wait for the workflow's answer and print it.")
@click.option("--timeout", type=DURATION, help="How long --ask waits.")
@cluster_options
def signal_command(
    arguments: tuple[str, ...],
    unique: str | None,
    queue: str | None,
    key: str | None,
    is_text: bool,
    is_checked: bool,
    app_name: str | None,
    is_clear: bool,
    start: str | None,
    json_args: str | None,
    ask: bool,
    timeout: float | None,
    url: str | None,
    request_timeout: float,
    as_json: bool,
) -> None:
    """Send a signal to a workflow.

    VALUE is JSON, and defaults to null. Pass - to read it from standard input. The signal is stored
    until the workflow reads it. With --ask, the exit code is 1 if the workflow ends or continues
    without answering, and 5 after --timeout.

    \b
    taskq signal 019c8f3e-52a4 approved '{"by": "Ann"}' --key click-5
    taskq signal --queue orders --unique order-17 approved --text Ann
    taskq signal --app shop:app --start shop.cart --json-args '["ann"]' added 4 --ask
    """
    _check_receiver_options(unique, queue, start, json_args, app_name)
    if timeout is not None and not ask:
        raise click.UsageError("--timeout requires --ask.")
    name, value_text = _name_and_value(arguments, has_id=unique is None and start is None)
    if is_text and value_text is None:
        raise click.UsageError("--text requires a VALUE.")
    if is_clear and app_name is not None:
        raise click.UsageError("--clear and --app cannot be given together.")
    if key is None:
        key = uuid4().hex
    _check_name_and_key(name, key)
    new_task = None
    encryption = None
    if app_name is not None:
        app = load_app(app_name)
        if start is not None:
            new_task = _workflow_to_start(app_name, start, json_args, queue, unique)
        encryption = app.encryption
        url = url_of(app, url)
    size_max = CONTENT_SIZE_MAX
    if encryption is not None:
        size_max -= sealed.OVERHEAD  # Encryption adds this many bytes.
    value = _encode_value(value_text, is_text, size_max)
    with connected(url, request_timeout) as client:
        signal = Deliver(
            name,
            key,
            value,
            task_id=None,
            start=new_task,
            ask=ask,
            queue=queue,
            unique=unique or "",
        )
        id_argument = arguments[0]  # Unused with --unique or --start, which replace the ID.
        if is_checked:
            _check_type(client, signal, id_argument)
        signal = _address_and_encrypt(client, signal, id_argument, encryption, is_clear)
        task_id, is_duplicate = _send(client, signal)
        set_current_task(task_id)
        document = {"id": task_id, "name": name, "key": key, "known": is_duplicate}
        if ask:
            answer = _wait(client, ReadAnswer(task_id.bytes, name, key), timeout)
            _print_reply(answer, encryption, document if as_json else None)
            return
    text = f"Signal {name} sent to task {task_id}."
    if is_duplicate:
        text = f"Task {task_id} already has the signal {name} with this key; nothing has changed."
    print_answer(document, text, as_json)


def _name_and_value(arguments: tuple[str, ...], *, has_id: bool) -> tuple[str, str | None]:
    """Returns NAME and the optional VALUE from the positional arguments."""
    if has_id:
        arguments = arguments[1:]
    if len(arguments) == 1:
        return arguments[0], None
    if len(arguments) == 2:
        return arguments[0], arguments[1]
    raise click.UsageError(
        "Specify ID or --unique or --start, the signal's name, and at most one value."
    )


def _check_receiver_options(
    unique: str | None, queue: str | None, start: str | None, json_args: str | None, app: str | None
) -> None:
    if (unique is None) != (queue is None):
        raise click.UsageError("--unique and --queue must be given together.")
    if start is not None and app is None:
        raise click.UsageError("--start requires --app.")
    if json_args is not None and start is None:
        raise click.UsageError("--json-args requires --start.")


def _workflow_to_start(
    app_name: str, name: str, json_args: str | None, queue: str | None, unique: str | None
) -> NewTask:
    from taskq.cli.submit.submit import app_spec, json_arguments

    arguments = [] if json_args is None else json_arguments(json_args)
    options = {} if unique is None else {"queue": queue, "unique": unique}
    # `app_spec` takes either (queue, task name) or, for the task's own queue, (task name, "").
    spec, app = app_spec(app_name, (name, ""), arguments, options)
    if app.tasks[name].rules.workflow is None:
        raise click.UsageError(f"{name} is not a workflow, so it cannot read signals.")
    if spec.unique is None:
        raise click.UsageError(f"{name} has no unique key. Pass --queue and --unique.")
    return NewTask(*spec.command())


def _check_type(client: Client, signal: Deliver, id_argument: str) -> None:
    """Validates the signal's value against the type that the receiving workflow has published."""
    # The receiver is the workflow to start, or an existing task. Both have a queue and a name.
    receiver = signal.start or client.status(
        _find_receiver(client, id_argument, signal.queue, signal.unique or None), args=False
    )
    # `finish` runs the coroutine `find_function` without an event loop. That works because
    # `send_query` blocks until the reply arrives, instead of suspending the coroutine.
    send_query = thread_core(client).call
    function = finish(find_function(send_query, receiver.queue, receiver.name))
    if function is None or signal.name not in function.signals:
        note(f"The value is not checked: {receiver.name} has published no type for {signal.name}.")
        return
    try:
        # `check_signal` is a generator, which `slices.finish` runs to its end.
        slices.finish(function.check_signal(signal.name, JSON.decode(signal.value)))
    except ValueError as error:
        raise click.UsageError(f"{error}.") from None


def _address_and_encrypt(
    client: Client, signal: Deliver, id_argument: str, encryption: Encrypted | None, is_clear: bool
) -> Deliver:
    """Resolves the signal's receiver to a task id where needed, and encrypts the value."""
    find_receiver = partial(
        _find_receiver, client, id_argument, signal.queue, signal.unique or None
    )
    # With --ask, send the unique key itself instead of looking up its task here. If the user asks
    # again, the cluster can then return the first answer, even if the key has a new task by now.
    keeps_unique_key = signal.ask and signal.unique
    if signal.start:  # The workflow to start has its own queue and unique key.
        signal = signal._replace(task_id=None, queue=None, unique="")
    elif not keeps_unique_key:
        signal = signal._replace(task_id=find_receiver().bytes, queue=None, unique="")
    if encryption is not None:
        # Use the first of the app's encryption keys. The ciphertext is bound to the signal's name,
        # and to the task id if there is one.
        encrypted = encryption.first.seal(
            signal.value, sealed.SIGNAL, signal.name.encode(), signal.task_id or b""
        )
        return signal._replace(value=encrypted)
    if not (signal.start or is_clear):
        # The value will be sent unencrypted, so check that the receiver expects that. Skip the
        # check if the task is gone: the cluster may still have the answer to a repeated signal.
        with suppress(NotFound):
            task_id = UUID(bytes=signal.task_id) if signal.task_id else find_receiver()
            _refuse_if_encrypted(client, task_id)
    return signal


def _find_receiver(client: Client, id_argument: str, queue: str | None, unique: str | None) -> UUID:
    task_id: UUID
    if unique is not None and queue is not None:
        task_id = client.steps.holder(queue, unique)
    else:
        task_id = resolve_id(
            client, TASK_ID.convert(id_argument, None, click.get_current_context())
        )
    set_current_task(task_id)
    return task_id


def _send(client: Client, signal: Deliver) -> tuple[UUID, bool]:
    """Sends the signal. Returns the receiver's id, and whether it already had this signal."""
    receiver = None if signal.task_id is None else UUID(bytes=signal.task_id)
    try:
        sent = client.call(signal)
    except InvalidRequest as error:
        is_too_large = error.code == ErrorCode.PAYLOAD_TOO_LARGE
        # Blame the value only if it exceeds `VALUE_SIZE_MAX`, the size that every cluster accepts.
        is_caused_by_value = is_too_large and len(signal.value) > VALUE_SIZE_MAX
        if not is_caused_by_value:
            raise
        raise click.BadParameter(f"is too large: {error.message}", param_hint="VALUE") from None
    except OutcomeUnknown as error:
        how = f"to {receiver} with" if receiver else "with"
        retry_hint = f"It counts only once if you send it again {how} --key {quote(signal.key)}"
        raise Failure(
            f"The signal may have arrived: {error}. {retry_hint}.", exits.UNKNOWN
        ) from None
    return UUID(bytes=sent.task_id), sent.known


def _wait(client: Client, request: ReadAnswer, timeout: float | None) -> Answer:
    """Waits for the workflow's answer. Raises NotAnswered if the workflow gives none.

    After a timeout or an interruption, the user is told how to resume waiting without sending a
    second signal.
    """
    task_id = UUID(bytes=request.task_id)
    key = quote(request.key)
    retry_hint = f"Task {task_id} has the signal; for its answer, ask again with --key {key}"
    try:
        return finish(wait_for_answer(thread_core(client), request, TimeLimit(timeout)))
    except OutcomeUnknown as error:
        raise Failure(f"{sentence(error)} {retry_hint}.", exits.UNKNOWN) from None
    except TimeoutError:
        text = f"No answer within {duration_text(timeout or 0)}. {retry_hint}."
        raise Failure(with_cause(client, task_id, text), exits.TIMED_OUT) from None
    except KeyboardInterrupt:
        note(f"\n{retry_hint}.")
        raise


def _print_reply(
    answer: Answer, encryption: Encrypted | None, document: dict[str, Any] | None
) -> None:
    """Prints the workflow's answer. If `document` is given, the answer is added to it as JSON."""
    from taskq.cli.tasks.tree import value_document

    data = answer.value or JSON.encode(None)
    if encryption is not None:
        data = opened(encryption, data, sealed.STEP, answer.task_id, answer.step.encode())
    if document is not None:
        print_json(document | {"answer": value_document(data, len(data))})
        return
    key_id = sealed.key_id_of(data)
    if key_id:
        note(f"The answer is encrypted with the key {key_id}. Pass --app to decrypt it.")
    else:
        write_bytes(bare(data) + b"\n")


def _refuse_if_encrypted(client: Client, task_id: UUID) -> None:
    """Raises click.UsageError if the task is encrypted, to prevent an unencrypted signal.

    An unencrypted signal would be stored as plaintext. It would also make the workflow fail, unless
    the app has `accept_clear=True`.
    """
    if sealed.is_encrypted(client.status(task_id, args=False).headers):
        raise click.UsageError(
            f"Task {task_id} is encrypted. Pass --app with its app, "
            "or --clear if that app has accept_clear=True."
        )


def _check_name_and_key(name: str, key: str) -> None:
    for hint, text in (("NAME", name), ("--key", key)):
        if not is_name(text):
            problem = f"must have 1 to {NAME_SIZE_MAX} printable characters"
            raise click.BadParameter(problem, param_hint=hint)
    if SEPARATOR in name:
        raise click.BadParameter(f"must not contain {SEPARATOR}", param_hint="NAME")


def _encode_value(argument: str | None, is_text: bool, size_max: int) -> bytes:
    """Returns VALUE as encoded JSON. Raises click.BadParameter if it is invalid or too large."""
    if argument is None:
        return JSON.encode(None)
    # Allow more input than `size_max`, because encoding removes whitespace from JSON. One extra
    # byte is read to detect input that is too large.
    input_size_max = 2 * CONTENT_SIZE_MAX
    data = sys.stdin.buffer.read(input_size_max + 1) if argument == "-" else os.fsencode(argument)
    too_large = f"is too large: a signal may have {size_max:,} bytes"
    try:
        if len(data) > input_size_max:
            raise ValueError(too_large)
        text = decode(data)
        value = JSON.encode(text if is_text else parse_value(text, "; for a string, pass --text"))
        if len(value) > size_max:
            raise ValueError(too_large)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="VALUE") from None
    return value
