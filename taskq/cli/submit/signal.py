"""`taskq signal`: gives a workflow a signal. It can start the workflow, and wait for its answer."""

from __future__ import annotations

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
    concerns,
    connected,
    sentence,
)
from taskq.cli.completion import queue_names
from taskq.cli.submit.arguments import parse_value
from taskq.cli.tasks.task import with_cause
from taskq.cli.tasks.task_id import TASK_ID, whole
from taskq.cli.terminal.output import note, print_answer, print_json, write_bytes
from taskq.client import Client
from taskq.client.core import finish, thread_core, through_call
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
from taskq.typed.codec import JSON


@click.command("signal", cls=Command)
@click.argument("words", metavar="[ID] NAME [VALUE]", nargs=-1)
@click.option("--unique", metavar="KEY", help="Instead of ID: the task that has this unique key.")
@click.option("--queue", help="The queue of --unique.", shell_complete=queue_names)
@click.option("--key", help="Signals with the same name and key count once. Default: a new key.")
@click.option("--text", "is_text", is_flag=True, help="VALUE is a string, not JSON.")
@click.option("--check", "is_checked", is_flag=True, help="Refuse a VALUE that does not fit the"
              " type that the workflow has published.")  # fmt: skip
@click.option("--app", "app_name", metavar="MODULE:APP", help="Use this app's keys and URL.")
@click.option("--clear", "is_clear", is_flag=True, help="Send it unencrypted to an encrypted task.")
@click.option("--start", metavar="WORKFLOW", help="Instead of ID: this workflow of --app, which is"
              " submitted unless a task with its unique key takes the signal.")  # fmt: skip
@click.option("--json-args", metavar="JSON", help="The arguments of --start, as for submit.")
@click.option("--ask", is_flag=True, help="Wait for the workflow's answer and print it.")
@click.option("--timeout", type=DURATION, help="How long --ask waits.")
@cluster_options
def signal_command(
    words: tuple[str, ...],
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

    VALUE is JSON, by default null; - reads it from standard input. The workflow keeps the signal
    until it waits for it. With --ask, the exit code is 1 if the workflow ends or goes on without
    answering, and 5 after --timeout.

    \b
    taskq signal 019c8f3e-52a4 approved '{"by": "Ann"}' --key click-5
    taskq signal --queue orders --unique order-17 approved --text Ann
    taskq signal --app shop:app --start shop.cart --json-args '["ann"]' added 4 --ask
    """
    _check_receiver(unique, queue, start, json_args, app_name)
    if timeout is not None and not ask:
        raise click.UsageError("--timeout requires --ask.")
    rest = words[1:] if unique is None and start is None else words
    if not 1 <= len(rest) <= 2:
        raise click.UsageError(
            "Specify ID or --unique or --start, the signal's name, and at most one value."
        )
    if is_text and not rest[1:]:
        raise click.UsageError("--text requires a VALUE.")
    if is_clear and app_name is not None:
        raise click.UsageError("--clear and --app cannot be given together.")
    name, key = rest[0], uuid4().hex if key is None else key
    _check(name, key)
    app, new = None if app_name is None else load_app(app_name), None
    if start is not None and app_name is not None:
        new = _to_start(app_name, start, json_args, queue, unique)
    encryption, url = (None, url) if app is None else (app.encryption, url_of(app, url))
    size_max = CONTENT_SIZE_MAX - (0 if encryption is None else sealed.OVERHEAD)
    value = _value(rest[1], is_text, size_max) if rest[1:] else JSON.encode(None)
    with connected(url, request_timeout) as client:
        signal = Deliver(name, key, value, None, new, ask, queue, unique or "")
        if is_checked:
            _check_type(client, signal, words[0])
        task_id, is_known = _send(
            client, _addressed(client, signal, words[0], encryption, is_clear)
        )
        concerns(task_id)
        document = {"id": task_id, "name": name, "key": key, "known": is_known}
        if ask:
            answer = _wait(client, ReadAnswer(task_id.bytes, name, key), timeout)
            _print(answer, encryption, document if as_json else None)
            return
    text = f"Signal {name} sent to task {task_id}."
    if is_known:
        text = f"Task {task_id} already has the signal {name} with this key; nothing has changed."
    print_answer(document, text, as_json)


def _check_receiver(
    unique: str | None, queue: str | None, start: str | None, json_args: str | None, app: str | None
) -> None:
    if (unique is None) != (queue is None):
        raise click.UsageError("--unique and --queue must be given together.")
    if start is not None and app is None:
        raise click.UsageError("--start requires --app.")
    if json_args is not None and start is None:
        raise click.UsageError("--json-args requires --start.")


def _to_start(
    app_name: str, name: str, json_args: str | None, queue: str | None, unique: str | None
) -> NewTask:
    from taskq.cli.submit.submit import app_spec, json_arguments

    arguments = [] if json_args is None else json_arguments(json_args)
    options = {} if unique is None else {"queue": queue, "unique": unique}
    spec, app = app_spec(app_name, (name, ""), arguments, options)
    if app.tasks[name].rules.workflow is None:
        raise click.UsageError(f"{name} is not a workflow, so it cannot read signals.")
    if spec.unique is None:
        raise click.UsageError(f"{name} has no unique key. Pass --queue and --unique.")
    return NewTask(*spec.command())


def _check_type(client: Client, signal: Deliver, word: str) -> None:
    to = signal.start or client.status(
        _receiver(client, word, signal.queue, signal.unique or None), args=False
    )
    function = finish(find_function(through_call(client).call, to.queue, to.name))
    if function is None or signal.name not in function.signals:
        note(f"The value is not checked: {to.name} has published no type for {signal.name}.")
        return
    try:
        slices.finish(function.check_signal(signal.name, JSON.decode(signal.value)))
    except ValueError as error:
        raise click.UsageError(f"{error}.") from None


def _addressed(
    client: Client, signal: Deliver, word: str, encryption: Encrypted | None, is_clear: bool
) -> Deliver:
    """The signal with one receiver, and encrypted for that. An ask keeps its unique key, so that a
    repeat finds its answer even if the key has another task by now."""
    find = partial(_receiver, client, word, signal.queue, signal.unique or None)
    if signal.start or not (signal.ask and signal.unique):
        to = None if signal.start else find().bytes
        signal = signal._replace(task_id=to, queue=None, unique="")
    if encryption is not None:
        place = sealed.SIGNAL, signal.name.encode(), signal.task_id or b""
        return signal._replace(value=encryption.first.seal(signal.value, *place))
    if not (signal.start or is_clear):
        with suppress(NotFound):  # the send tells that, unless it is a repeat
            _refuse_if_encrypted(client, UUID(bytes=signal.task_id) if signal.task_id else find())
    return signal


def _receiver(client: Client, word: str, queue: str | None, unique: str | None) -> UUID:
    task_id: UUID
    if unique is not None and queue is not None:
        task_id = client.steps.holder(queue, unique)
    else:
        task_id = whole(client, TASK_ID.convert(word, None, click.get_current_context()))
    concerns(task_id)
    return task_id


def _send(client: Client, signal: Deliver) -> tuple[UUID, bool]:
    """Returns the receiver, and whether it had the signal already."""
    to = None if signal.task_id is None else UUID(bytes=signal.task_id)
    try:
        if to and not signal.ask:  # feature level 3 is enough for this
            return to, not client.steps.signal(to, signal.name, signal.value, key=signal.key)
        sent = client.call(signal)
    except InvalidRequest as error:
        if error.code != ErrorCode.PAYLOAD_TOO_LARGE or len(signal.value) <= VALUE_SIZE_MAX:
            raise
        raise click.BadParameter(f"is too large: {error.message}", param_hint="VALUE") from None
    except OutcomeUnknown as error:
        how = f"to {to} with" if to else "with"
        again = f"It counts only once if you send it again {how} --key {quote(signal.key)}"
        raise Failure(f"The signal may have arrived: {error}. {again}.", exits.UNKNOWN) from None
    return UUID(bytes=sent.task_id), sent.known


def _wait(client: Client, question: ReadAnswer, timeout: float | None) -> Answer:
    """Raises NotAnswered. If the wait ends early, it says how to go on without a second signal."""
    task_id, key = UUID(bytes=question.task_id), quote(question.key)
    again = f"Task {task_id} has the signal; for its answer, ask again with --key {key}"
    try:
        return finish(wait_for_answer(thread_core(client), question, TimeLimit(timeout)))
    except OutcomeUnknown as error:
        raise Failure(f"{sentence(error)} {again}.", exits.UNKNOWN) from None
    except TimeoutError:
        text = f"No answer within {duration_text(timeout or 0)}. {again}."
        raise Failure(with_cause(client, task_id, text), exits.TIMED_OUT) from None
    except KeyboardInterrupt:
        note(f"\n{again}.")
        raise


def _print(answer: Answer, encryption: Encrypted | None, document: dict[str, Any] | None) -> None:
    from taskq.cli.tasks.tree import value_document

    data = answer.value or JSON.encode(None)
    if encryption is not None:
        data = opened(encryption, data, sealed.STEP, answer.task_id, answer.step.encode())
    if document is not None:
        print_json(document | {"answer": value_document(data, len(data))})
    elif key_id := sealed.key_id_of(data):
        note(f"The answer is encrypted with the key {key_id}. Pass --app to decrypt it.")
    else:
        write_bytes(data + b"\n")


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
    data = sys.stdin.buffer.read(2 * CONTENT_SIZE_MAX + 1) if given == "-" else os.fsencode(given)
    too_large = f"is too large: a signal may have {size_max:,} bytes"
    try:
        if len(data) > 2 * CONTENT_SIZE_MAX:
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
