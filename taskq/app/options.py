"""The options of a task and of a submit: their names, defaults and checks."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from enum import Enum
from typing import Any, Final, TypedDict

from taskq.client.identifier import TaskIdLike, task_id_bytes
from taskq.client.moment import Duration, duration_ms, wall_ms
from taskq.client.submission import TaskSpec
from taskq.limits import BATCH_COUNT_MAX, HIDE_ARGS_HEADER
from taskq.worker.functions.codec import CONTENT_TYPE_HEADER
from taskq.worker.functions.rules import Rules, exceptions
from taskq.worker.functions.soft_limit import SOFT_TIMEOUT_HEADER

# Long enough for several claims, and too short for a person to mind.
BATCH_WAIT_SECS = 0.2


class Unset(Enum):
    """Says that an option keeps its value; None is a value."""

    UNSET = "as before"


UNSET: Final = Unset.UNSET


@dataclass(frozen=True, slots=True, kw_only=True)
class SubmitOptions:
    """How a task is submitted; the names are those of `options`."""

    queue: str
    priority: str | int = "normal"
    delay: Duration | None = None
    at: datetime | None = None
    ttl: Duration | None = None
    timeout: Duration | None = None
    # UNSET: as the worker's own definition of the task says.
    soft_timeout: Duration | Unset | None = UNSET
    max_retries: int = 3
    backoff: Duration = 1.0
    backoff_max: Duration = 3600.0
    headers: Mapping[str, str] | None = None
    keep_result: bool = True
    task_id: TaskIdLike | None = None
    hide_args: bool = False

    def check(self, title: str) -> None:
        """Raises TypeError or ValueError, naming the option, or InvalidRequest."""
        try:
            if self.at is not None:
                wall_ms(self.at, "at")
                if self.delay is not None:
                    raise ValueError("delay, at: give one of them")
            if self.timeout is not None:
                duration_ms(self.timeout, "timeout")
            if self.headers is not None and CONTENT_TYPE_HEADER in self.headers:
                raise ValueError(f"headers: {CONTENT_TYPE_HEADER} is the codec's")
            if self.task_id is not None:
                task_id_bytes(self.task_id)
            self.spec("", b"", {}).command()
        except (TypeError, ValueError) as error:
            raise type(error)(f"{title}: {error}") from None

    def spec(self, name: str, payload: bytes, headers: Mapping[str, str]) -> TaskSpec:
        """What goes to the client."""
        headers = {**(self.headers or {}), **headers}
        if self.hide_args:
            headers[HIDE_ARGS_HEADER] = "yes"
        if self.soft_timeout is not UNSET:
            limit_ms = _part_ms(self.soft_timeout, "soft_timeout", self.timeout)
            headers[SOFT_TIMEOUT_HEADER] = str(limit_ms)
        return TaskSpec(
            queue=self.queue,
            payload=payload,
            name=name,
            priority=self.priority,
            delay=self.delay,
            run_at=self.at,
            ttl=self.ttl,
            run_timeout=self.timeout,
            max_retries=self.max_retries,
            backoff=self.backoff,
            backoff_max=self.backoff_max,
            headers=headers,
            keep_result=self.keep_result,
            task_id=self.task_id,
        )


class TaskOptions(TypedDict, total=False):
    """The arguments of `App.task` except for `batch`, for type checkers."""

    name: str | None
    queue: str | None
    priority: str | int
    max_retries: int
    timeout: Duration | None
    soft_timeout: Duration | None
    ttl: Duration | None
    backoff: Duration
    backoff_max: Duration
    keep_result: bool
    hide_args: bool
    codec: str | None
    raw: bool
    retry_on: type[BaseException] | Sequence[type[BaseException]] | None
    give_up_on: type[BaseException] | Sequence[type[BaseException]]
    batch_wait: Duration | None


def submit_options(given: Mapping[str, Any]) -> SubmitOptions:
    """Those arguments of `App.task` that go with each submit."""
    names = SubmitOptions.__dataclass_fields__.keys() & given.keys() - {"soft_timeout"}
    return SubmitOptions(**{name: given[name] for name in names})


def run_rules(given: Mapping[str, Any]) -> Rules:
    """Those that the worker heeds. Raises TypeError or ValueError, naming the argument."""
    retry_on, batch, wait = given["retry_on"], given["batch"], given["batch_wait"]
    if batch is None:
        if wait is not None:
            raise ValueError("batch_wait: give batch as well")
    elif type(batch) is not int or not 1 <= batch <= BATCH_COUNT_MAX:
        raise ValueError(f"batch: a number of tasks from 1 to {BATCH_COUNT_MAX}, not {batch!r}")
    elif wait is None:
        wait = BATCH_WAIT_SECS
    return Rules(
        retry_on=None if retry_on is None else exceptions("retry_on", retry_on),
        give_up_on=exceptions("give_up_on", given["give_up_on"]),
        soft_timeout_ms=_part_ms(given["soft_timeout"], "soft_timeout", given["timeout"]),
        batch=batch or 0,
        batch_wait_ms=_part_ms(wait, "batch_wait", given["timeout"]),
    )


def _part_ms(part: Duration | None, name: str, timeout: Duration | None) -> int:
    """A time that must end before the time limit of the run; 0 for None."""
    part_ms = 0 if part is None else duration_ms(part, name)
    if part_ms and timeout is not None and part_ms >= duration_ms(timeout, "timeout"):
        raise ValueError(f"{name}: must be shorter than timeout ({timeout}), not {part}")
    return part_ms
