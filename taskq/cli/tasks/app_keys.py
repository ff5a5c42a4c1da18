"""Encrypted values on the command line: shown with the keys of `--app`, and otherwise named."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import Any
from uuid import UUID

import click

from taskq.cli.command import Function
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
    """The keys of an app, or none."""

    def __init__(self, encryption: Encrypted | None = None) -> None:
        self._encryption = encryption

    def text(self, data: bytes, purpose: bytes, task_id: UUID) -> str:
        """A piece of output or a line of a log, or the words for one that stays encrypted."""
        with suppress(DecryptionError):
            data = decrypted(self._encryption, data, purpose, task_id.bytes)
        return plain_text(data, "")

    def result(self, data: bytes | None, task_id: UUID) -> bytes | None:
        """The clear result, if there are keys. Raises DecryptionError."""
        if data is None or self._encryption is None:
            return data
        return opened(self._encryption, data, sealed.RESULT, task_id.bytes)

    def arguments(self, client: Client, status: TaskStatus, *, whole: bool) -> str | None:
        """`status.args`, in the clear if the keys allow it. With `whole` they are not cut. Raises
        DecryptionError."""
        payload, size, headers = status.payload, status.size, status.headers
        decrypts = self._encryption is not None and sealed.is_encrypted(headers)
        if payload is not None and len(payload) < size and (whole or decrypts):
            payload = client.call(DescribeTask(status.id.bytes, DESCRIBED_SIZE_MAX)).payload
        if payload is None:
            return None
        if decrypts:
            payload = decrypted(self._encryption, payload, *place_of_payload(status.name, headers))
            size, headers = len(payload), {CONTENT_TYPE_HEADER: sealed.clear_type(headers) or ""}
        return shown_arguments(payload, size, headers, None if whole else ARGS_LENGTH_MAX)

    def values(self, client: Client, task_id: UUID) -> dict[str, bytes | None]:
        """The values of a task, in the clear as far as the keys allow it. A hidden one is None."""

        async def ask(question: ReadValues) -> Any:
            return client.call(question)

        found = {}
        for name, _, data in finish(read_values(ask, ReadValues(task_id.bytes))):
            place = sealed.VALUE, task_id.bytes, name.encode()
            found[name] = data
            with suppress(DecryptionError):
                found[name] = data and decrypted(self._encryption, data, *place)
        return found

    def steps(self, client: Client, task_id: UUID, value_size: int) -> TaskSteps:
        """The steps of a task, in the clear as far as the keys allow it. Raises NotFound."""
        task = client.steps.read(task_id, value_size=value_size)
        if any(self._has_key(one) and len(one.value or b"") < one.size for one in task.steps):
            task = client.steps.read(task_id, value_size=WHOLE_VALUES)
        return replace(
            task, steps=tuple(self._step(one, task_id, value_size) for one in task.steps)
        )

    def _has_key(self, step: StepStatus) -> bool:
        return find_key(self._encryption, sealed.key_id_of(step.value)) is not None

    def _step(self, step: StepStatus, task_id: UUID, value_size: int) -> StepStatus:
        if serial_of(step.kind, step.name):  # The undo log is neither encrypted nor cut.
            return step
        if self._has_key(step):
            with suppress(DecryptionError):
                clear = self._clear_value(step, task_id.bytes)
                clear_type = sealed.clear_type({CONTENT_TYPE_HEADER: step.content_type}) or ""
                step = replace(step, value=clear, size=len(clear), content_type=clear_type)
        if step.value is not None and len(step.value) > value_size:
            return replace(step, value=step.value[:value_size])
        return step

    def _clear_value(self, step: StepStatus, task_id: bytes) -> bytes:
        from taskq.workflows.runs.values import opened_signal

        data = step.value or b""
        if step.kind == StepKind.SIGNAL:
            return opened_signal(self._encryption, data, task_id, step.name)
        if step.kind == StepKind.TIMER and step.child_id is not None:
            return self._clear_answer(step, step.child_id.bytes)
        if step.child_id is not None:
            return decrypted(self._encryption, data, sealed.RESULT, step.child_id.bytes)
        return decrypted(self._encryption, data, sealed.STEP, task_id, step.name.encode())

    def _clear_answer(self, timer: StepStatus, receiver: bytes) -> bytes:
        """Decrypts the answer to a signal, trying each signal name that fits the timer's name."""
        for signal in possible_asked_signals(timer.name):
            step = signal + SEPARATOR + timer.child_name
            with suppress(DecryptionError):
                place = sealed.STEP, receiver, step.encode()
                return decrypted(self._encryption, timer.value or b"", *place)
        raise DecryptionError("The answer cannot be decrypted.")


def app_option(function: Function) -> Function:
    """Adds `--app` as the argument `app_name`."""
    about = "Decrypt with the keys of this app, and use its URL."
    return click.option("--app", "app_name", metavar="MODULE:APP", help=about)(function)


def keys_and_url(app_name: str | None, url: str | None) -> tuple[AppKeys, str | None]:
    """The keys of `--app`, and its URL unless `--url` was typed. Raises click.UsageError."""
    if app_name is None:
        return AppKeys(), url
    from taskq.cli.apps import load_app, url_of

    app = load_app(app_name)
    return AppKeys(app.encryption), url_of(app, url)
