"""The options of a task and of a submit: their names, defaults and checks."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from enum import Enum
from typing import Any, Final, TypedDict

from taskq.app.arguments import Arguments
from taskq.app.keys import Keys, Lane, Named, Unique, check_keys
from taskq.client.calls.moment import Duration, duration_ms, wall_ms
from taskq.client.identifier import TaskIdLike, task_id_bytes
from taskq.client.submission import TaskSpec
from taskq.functions.codec import CONTENT_TYPE_HEADER
from taskq.functions.rules import Rules, exceptions
from taskq.functions.soft_limit import SOFT_TIMEOUT_HEADER
from taskq.limits import BATCH_COUNT_MAX, HIDE_ARGS_HEADER
from taskq.primitives.exact import exact

# Long enough for several claims, and too short for a person to mind.
BATCH_WAIT_SECS = 0.2
_DEPENDENT = {
    "unique": ("unique_for", "on_conflict", "debounce", "debounce_max"),
    "debounce": ("debounce_max",),
    "lane": ("lane_concurrency",),
}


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
    unique: Unique | None = None
    unique_for: Duration | None = None
    on_conflict: str | None = None
    debounce: Duration | None = None
    debounce_max: Duration | None = None
    lane: Lane | Named | None = None
    lane_concurrency: int | None = None
    limits: Sequence[str] | None = None
    notify: str | None = None

    def check(self, title: str, arguments: Arguments) -> None:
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
            spec = self.spec("", b"", {})
            if self.has_keys:
                check_keys(self.unique, self.lane, arguments)
                # Those that depend on a call are not known yet.
                key = self.unique if isinstance(self.unique, str) else "key"
                self._set_keys(spec, key, self.lane if isinstance(self.lane, str) else "lane")
            spec.command()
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
            limits=self.limits,
            notify=self.notify,
        )

    @property
    def has_keys(self) -> bool:
        """Whether any option is about a unique key or a lane."""
        return self._is_unique or self.lane is not None or self.lane_concurrency is not None

    @property
    def _is_unique(self) -> bool:
        about = (self.unique, self.unique_for, self.on_conflict, self.debounce, self.debounce_max)
        return about != (None, None, None, None, None)

    def add_keys(self, spec: TaskSpec, keys: Keys) -> None:
        """Gives a spec the unique key and the lane of its call. Raises TypeError or ValueError."""
        if self.lane is None and self.lane_concurrency is not None:
            raise ValueError(f"{keys.name}: lane_concurrency: give lane as well")
        unique = self._is_unique if self.unique is None else self.unique
        lane = None if self.lane is None else keys.lane(self.lane)
        self._set_keys(spec, keys.unique(unique, hidden=self.hide_args), lane)

    def _set_keys(self, spec: TaskSpec, unique: str | None, lane: str | None) -> None:
        if unique is not None:
            spec.unique = unique
            spec.unique_for, spec.on_conflict = self.unique_for, self.on_conflict
            spec.debounce, spec.debounce_max = self.debounce, self.debounce_max
        if lane is not None:
            spec.lane, spec.lane_concurrency = lane, self.lane_concurrency

    def of_function(self, arguments: Arguments) -> SubmitOptions:
        """As `App.task` means them: there, text in `unique` and `lane` names an argument."""
        if not arguments.parameters:
            return self
        return replace(
            self,
            unique=[self.unique] if isinstance(self.unique, str) else self.unique,
            lane=Named(self.lane) if isinstance(self.lane, str) else self.lane,
        )

    def changed(self, changes: Mapping[str, Any]) -> SubmitOptions:
        """With other values. None for an option also takes away those that depend on it."""
        gone = [name for name in _DEPENDENT if changes.get(name, UNSET) is None]
        dropped: dict[str, Any] = {other: None for name in gone for other in _DEPENDENT[name]}
        return replace(self, **{**dropped, **changes})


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
    unique: Unique | None
    unique_for: Duration | None
    on_conflict: str | None
    debounce: Duration | None
    debounce_max: Duration | None
    lane: Lane | None
    lane_concurrency: int | None
    limits: Sequence[str] | None
    notify: str | None


def submit_options(given: Mapping[str, Any]) -> SubmitOptions:
    """Those arguments of `App.task` that go with each submit."""
    names = SubmitOptions.__dataclass_fields__.keys() & given.keys() - {"soft_timeout"}
    return SubmitOptions(**{name: given[name] for name in names})


def run_rules(given: Mapping[str, Any]) -> Rules:
    """Those that the worker heeds. Raises TypeError or ValueError, naming the argument."""
    retry_on, batch, wait = given["retry_on"], exact(given["batch"]), given["batch_wait"]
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
        metered_in=given["queue"] if given["limits"] or given["lane"] is not None else "",
        batch=batch or 0,
        batch_wait_ms=_part_ms(wait, "batch_wait", given["timeout"]),
    )


def _part_ms(part: Duration | None, name: str, timeout: Duration | None) -> int:
    """A time that must end before the time limit of the run; 0 for None."""
    part_ms = 0 if part is None else duration_ms(part, name)
    if part_ms and timeout is not None and part_ms >= duration_ms(timeout, "timeout"):
        raise ValueError(f"{name}: must be shorter than timeout ({timeout}), not {part}")
    return part_ms
