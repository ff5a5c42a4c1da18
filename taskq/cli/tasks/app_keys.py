"""Decrypts a task's data for display, with the keys of the app that `--app` names.

Nodes never have an app's encryption keys, so the command line must decrypt the data itself. Each
ciphertext is bound to a context, which consists of its purpose (such as `sealed.RESULT`) and
identifiers such as the task id. Decryption requires the same context.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Any
from uuid import UUID

import click

from taskq.client import Client
from taskq.client.core import finish
from taskq.client.display.shown_arguments import ARGS_LENGTH_MAX, shown_arguments
from taskq.client.features.steps import WHOLE_VALUES, StepStatus, TaskSteps
from taskq.client.output import plain_text
from taskq.client.views import TaskStatus
from taskq.commands import DESCRIBED_SIZE_MAX, DescribeTask
from taskq.functions.encryption import (
    DecryptionError,
    Encrypted,
    decrypted,
    find_key,
    opened,
    place_of_payload,
)
from taskq.messages import sealed
from taskq.messages.output import ReadValues
from taskq.messages.steps import SEPARATOR, StepKind
from taskq.messages.undos import serial_of
from taskq.text.step_text import possible_asked_signals
from taskq.typed.codec import CONTENT_TYPE_HEADER
from taskq.workflows.shown.values import read_values


class AppKeys:
    """Reads a task's data, and decrypts it if `encryption` has the right key."""

    def __init__(self, encryption: Encrypted | None = None) -> None:
        self._encryption = encryption

    def text(self, data: bytes, purpose: bytes, task_id: UUID) -> str:
        """Returns a piece of output or a log line as text, or a placeholder if decryption fails."""
        with suppress(DecryptionError):
            data = decrypted(self._encryption, data, purpose, task_id.bytes)
        return plain_text(data, _content_type="")

    def result(self, data: bytes | None, task_id: UUID) -> bytes | None:
        """Returns a task's result, decrypted if the app has keys. May raise DecryptionError."""
        if data is None or self._encryption is None:
            return data
        return opened(self._encryption, data, sealed.RESULT, task_id.bytes)

    def arguments(self, client: Client, status: TaskStatus, *, whole: bool) -> str | None:
        """Returns a task's arguments as text, or None if its payload is not available.

        Long arguments are truncated unless `whole` is set. Raises DecryptionError if the app's keys
        cannot decrypt them.
        """
        payload = status.payload
        size = status.size
        headers = status.headers
        will_decrypt = self._encryption is not None and sealed.is_encrypted(headers)
        is_truncated = payload is not None and len(payload) < size
        if is_truncated and (whole or will_decrypt):
            # Fetch the complete payload. A truncated payload could not be decrypted.
            payload = client.call(DescribeTask(status.id.bytes, DESCRIBED_SIZE_MAX)).payload
        if payload is None:
            return None
        if will_decrypt:
            context = place_of_payload(status.name, headers)
            payload = decrypted(self._encryption, payload, *context)
            size = len(payload)
            # `clear_type` returns the content type of the plaintext.
            headers = {CONTENT_TYPE_HEADER: sealed.clear_type(headers) or ""}
        return shown_arguments(payload, size, headers, None if whole else ARGS_LENGTH_MAX)

    def values(self, client: Client, task_id: UUID) -> dict[str, bytes | None]:
        """Returns the named values that a task has published, decrypted where possible.

        A value is None if the cluster has withheld its content.
        """

        # `read_values` needs an async function. This one blocks instead of suspending, so `finish`
        # can run `read_values` without an event loop.
        async def ask(request: ReadValues) -> Any:
            return client.call(request)

        values = {}
        for name, _, data in finish(read_values(ask, ReadValues(task_id.bytes))):
            context = sealed.VALUE, task_id.bytes, name.encode()
            values[name] = data
            if data:
                with suppress(DecryptionError):
                    values[name] = decrypted(self._encryption, data, *context)
        return values

    def steps(self, client: Client, task_id: UUID, value_size: int) -> TaskSteps:
        """Returns a workflow's steps, with each value decrypted where possible.

        Values are truncated to `value_size` bytes. Raises NotFound if the task does not exist.
        """
        task = client.steps.read(task_id, value_size=value_size)
        # A truncated value cannot be decrypted, so fetch the complete values if necessary.
        if any(self._has_key(step) and len(step.value or b"") < step.size for step in task.steps):
            task = client.steps.read(task_id, value_size=WHOLE_VALUES)
        return replace(
            task,
            steps=tuple(self._displayable_step(step, task_id, value_size) for step in task.steps),
        )

    def _has_key(self, step: StepStatus) -> bool:
        return find_key(self._encryption, sealed.key_id_of(step.value)) is not None

    def _displayable_step(self, step: StepStatus, task_id: UUID, value_size: int) -> StepStatus:
        # A workflow keeps a log of its compensation tasks, and stores each log entry as a step.
        # `serial_of` returns the entry's number, or 0 for an ordinary step.
        is_log_entry = bool(serial_of(step.kind, step.name))
        if is_log_entry:
            return step  # These entries are never encrypted or truncated.
        if self._has_key(step):
            with suppress(DecryptionError):
                plaintext = self._decrypt_value(step, task_id.bytes)
                clear_type = sealed.clear_type({CONTENT_TYPE_HEADER: step.content_type}) or ""
                step = replace(step, value=plaintext, size=len(plaintext), content_type=clear_type)
        if step.value is not None and len(step.value) > value_size:
            return replace(step, value=step.value[:value_size])
        return step

    def _decrypt_value(self, step: StepStatus, task_id: bytes) -> bytes:
        from taskq.workflows.runs.records.values import opened_signal

        data = step.value or b""
        if step.kind == StepKind.SIGNAL:
            return opened_signal(self._encryption, data, task_id, step.name)
        if step.kind == StepKind.TIMER and step.child_id is not None:
            # This workflow sent a signal to the workflow `child_id`, and waited for an answer.
            # Such a wait is stored as a timer, whose value is the answer.
            return self._decrypt_answer(step, step.child_id.bytes)
        if step.child_id is not None:
            return decrypted(self._encryption, data, sealed.RESULT, step.child_id.bytes)
        return decrypted(self._encryption, data, sealed.STEP, task_id, step.name.encode())

    def _decrypt_answer(self, timer: StepStatus, receiver: bytes) -> bytes:
        """Decrypts the answer to a signal that was sent to the workflow `receiver`.

        The answer was encrypted as a step of the receiver, so decryption needs that step's name.
        The name consists of the signal's name and a suffix such as "(answer 1)".
        """
        suffix = timer.child_name  # A timer has no child, so this field is reused.
        # The timer is named "ask SIGNAL of RECEIVER". SIGNAL and RECEIVER may contain " of "
        # themselves, so try every way to split the timer's name.
        for signal in possible_asked_signals(timer.name):
            step_name = signal + SEPARATOR + suffix
            with suppress(DecryptionError):
                context = sealed.STEP, receiver, step_name.encode()
                return decrypted(self._encryption, timer.value or b"", *context)
        raise DecryptionError("The answer cannot be decrypted.")


def app_option[Function: Callable[..., Any]](function: Function) -> Function:
    """Adds `--app` as the argument `app_name`."""
    help_text = "Decrypt with the keys of this app, and use its URL."
    return click.option("--app", "app_name", metavar="MODULE:APP", help=help_text)(function)


def keys_and_url(app_name: str | None, url: str | None) -> tuple[AppKeys, str | None]:
    """Returns the keys and the cluster URL to use, given the values of `--app` and `--url`.

    Raises click.UsageError if the app cannot be loaded.
    """
    if app_name is None:
        return AppKeys(), url
    from taskq.cli.apps import load_app, url_of

    app = load_app(app_name)
    return AppKeys(app.encryption), url_of(app, url)
