"""Makes the `SubmitTask` that goes on the wire from the arguments of a caller."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from operator import attrgetter
from typing import Any

from taskq import limits
from taskq.client.calls.moment import Duration, duration_ms, wall_ms
from taskq.client.features.term_arguments import TERM_ARGUMENTS
from taskq.client.features.terms import with_terms
from taskq.client.identifier import TaskIdLike, new_task_id, task_id_bytes
from taskq.commands import SubmitTask
from taskq.errors import ErrorCode, InvalidRequest
from taskq.messages.flow import Submit
from taskq.primitives.exact import all_exact, exact
from taskq.registry import MESSAGE_OF

PRIORITIES = {"high": 255, "normal": limits.PRIORITY_DEFAULT, "low": 50}

_row = MESSAGE_OF[SubmitTask]
# The very object of the default, which needs no check.
_NO_HEADERS = SubmitTask(None, "").headers


@dataclass(slots=True, kw_only=True)
class TaskSpec:
    """A task to submit with `submit_many`; the fields are the arguments of `submit`."""

    queue: str
    payload: bytes = b""
    name: str = ""
    priority: str | int = "normal"
    delay: Duration | None = None
    run_at: datetime | None = None
    ttl: Duration | None = None
    run_timeout: Duration | None = None
    max_retries: int = 3
    backoff: Duration = 1.0
    backoff_max: Duration = 3600.0
    headers: Mapping[str, str] | None = None
    keep_result: bool = True
    task_id: TaskIdLike | None = None
    unique: str | None = None
    unique_for: Duration | None = None
    on_conflict: str | None = None
    debounce: Duration | None = None
    debounce_max: Duration | None = None
    lane: str | int | None = None
    lane_concurrency: int | None = None
    limits: Sequence[str] | None = None
    notify: str | None = None

    def command(self) -> Submit:
        """The command, with an id. Raises what `submit_command` raises."""
        if self._has_no_options():
            plain: SubmitTask | None = _row.make(new_task_id(), self.queue, self.name, self.payload)
            if plain is not None:
                return plain
        command = submit_command(
            queue=self.queue,
            payload=self.payload,
            name=self.name,
            priority=self.priority,
            delay=self.delay,
            run_at=self.run_at,
            ttl=self.ttl,
            run_timeout=self.run_timeout,
            max_retries=self.max_retries,
            backoff=self.backoff,
            backoff_max=self.backoff_max,
            headers=self.headers,
            keep_result=self.keep_result,
            task_id=self.task_id,
        )
        terms = _terms_of(self)
        if terms == _NO_TERMS:
            return command
        return with_terms(command, dict(zip(TERM_ARGUMENTS, terms, strict=True)))

    def _has_no_options(self) -> bool:
        """Written out: a loop over the fields would take as long as all the rest of a submit."""
        return (
            self.delay is None
            and self.run_at is None
            and self.ttl is None
            and self.run_timeout is None
            and self.headers is None
            and self.task_id is None
            and self.unique is None
            and self.unique_for is None
            and self.on_conflict is None
            and self.debounce is None
            and self.debounce_max is None
            and self.lane is None
            and self.lane_concurrency is None
            and self.limits is None
            and self.notify is None
            and self.priority == "normal"
            and self.max_retries is limits.MAX_RETRIES_DEFAULT
            and self.backoff == 1.0
            and self.backoff_max == 3600.0
            and self.keep_result is True
        )


_terms_of = attrgetter(*TERM_ARGUMENTS)
_NO_TERMS = (None,) * len(TERM_ARGUMENTS)


def submit_command(
    queue: str,
    payload: bytes = b"",
    *,
    name: str = "",
    priority: str | int = "normal",
    delay: Duration | None = None,
    run_at: datetime | None = None,
    ttl: Duration | None = None,
    run_timeout: Duration | None = None,
    max_retries: int = 3,
    backoff: Duration = 1.0,
    backoff_max: Duration = 3600.0,
    headers: Mapping[str, str] | None = None,
    keep_result: bool = True,
    task_id: TaskIdLike | None = None,
) -> SubmitTask:
    """The command. Its id is made here, so that every repeat names the same task.

    Raises TypeError or ValueError if a value cannot be converted, and InvalidRequest if the
    protocol does not allow it. The message names the field.
    """
    if delay is not None and run_at is not None:
        raise ValueError("delay, run_at: give one of them")
    if type(payload) is not bytes:
        payload = _as_bytes(payload)
    fields = [
        new_task_id() if task_id is None else task_id_bytes(task_id),
        queue,
        name,
        payload,
        priority if type(priority) is int else _priority(exact(priority)),
        0 if delay is None else duration_ms(delay, "delay"),
        None if run_at is None else wall_ms(run_at, "run_at"),
        None if ttl is None else duration_ms(ttl, "ttl"),
        None if run_timeout is None else duration_ms(run_timeout, "run_timeout"),
        max_retries,
        limits.BACKOFF_MS_DEFAULT if backoff == 1.0 else duration_ms(backoff, "backoff"),
        limits.BACKOFF_MAX_MS_DEFAULT
        if backoff_max == 3600.0
        else duration_ms(backoff_max, "backoff_max"),
        _NO_HEADERS if not headers else dict(headers),
        keep_result,
    ]
    # Checked before it is sent: a node refuses the whole frame if one of its tasks is invalid.
    try:
        command: SubmitTask = _row.make(*fields) or _row.parse(all_exact(fields))
    except ValueError as error:
        raise InvalidRequest(ErrorCode.INVALID_REQUEST.value, f"submit: {error}") from None
    return command


def _as_bytes(payload: object) -> bytes:
    if isinstance(payload, (bytes, bytearray, memoryview)):
        return bytes(payload)
    raise TypeError(f"payload: bytes, not {type(payload).__name__}; encode it first")


def _priority(value: object) -> int:
    if type(value) is int:
        return value
    if isinstance(value, str) and value in PRIORITIES:
        return PRIORITIES[value]
    raise ValueError(f"priority: 0..255 or one of {', '.join(PRIORITIES)}, not {value!r}")


def as_command(spec: TaskSpec | Mapping[str, Any]) -> Submit | InvalidRequest:
    """The command of a spec, or, as a value, the error."""
    try:
        return (spec if isinstance(spec, TaskSpec) else TaskSpec(**spec)).command()
    except InvalidRequest as error:
        return error
    except (TypeError, ValueError) as error:
        return InvalidRequest(ErrorCode.INVALID_REQUEST.value, f"submit: {error}")
