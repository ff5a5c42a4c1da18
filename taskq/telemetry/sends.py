"""The span of a submit: one for each call, however many tasks it submits. All of them carry its
context, except those that already have one."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Sequence
from typing import Any, cast

from opentelemetry.trace import Link, Span, SpanKind
from opentelemetry.util.types import AttributeValue

from taskq.errors import TaskqError
from taskq.telemetry import attributes, instruments, spans
from taskq.telemetry.points import Sent, Value
from taskq.telemetry.trace_context import Outgoing, with_context, within_context


class RecordedSend(Sent):
    """See `points.sending`. Called with the answers to a batch: for each an id or an error."""

    __slots__ = ("_answers", "_began", "_client_id", "_of_children", "_queue", "_span")

    def __init__(self, commands: list[Any], client_id: str, of_children: bool = False) -> None:
        super().__init__(commands)
        self._client_id = client_id
        self._of_children = of_children
        self._answers: Sequence[object] = ()
        tasks = self._tasks()
        self._queue = attributes.only(task.queue for task in tasks)

    def _tasks(self) -> list[Outgoing]:
        return [one for one in self.commands if isinstance(one, Outgoing)]

    def __enter__(self) -> RecordedSend:
        tasks = self._tasks()
        self._began = time.perf_counter()
        self._span = self._begin(tasks)
        carried = spans.headers_of(self._span)
        add = within_context if self._of_children else with_context
        self.commands = [
            one._replace(headers=add(one.headers, carried)) if isinstance(one, Outgoing) else one
            for one in self.commands
        ]
        return self

    def _begin(self, tasks: list[Outgoing]) -> Span:
        more: dict[str, AttributeValue] = {attributes.CLIENT_ID: attributes.cut(self._client_id)}
        if len(self.commands) == 1 and tasks:
            more |= _about(tasks[0])
        else:
            more[attributes.MESSAGE_COUNT] = len(self.commands)
        links: list[Link] = []
        for task in tasks:
            if task.headers and len(links) < spans.LINK_COUNT_MAX:
                links += spans.link_to(task.headers, _about(task))
        return spans.begin("send", self._queue, SpanKind.PRODUCER, more, links)

    def __call__(self, value: Value) -> Value:
        self._answers = cast("Sequence[object]", value)
        return value

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        refused = [one for one in self._answers if isinstance(one, TaskqError)]
        first = error or next(iter(refused), None)
        error_type = None if first is None else attributes.type_of(first)
        if first is not None and error_type is not None:
            spans.fail(self._span, error_type, str(first))
        if refused:
            self._span.set_attribute(attributes.REFUSED_COUNT, len(refused))
        self._span.end()
        secs = time.perf_counter() - self._began
        instruments.measure("send", self._queue, secs, error_type)
        self._count(error)

    def _count(self, error: BaseException | None) -> None:
        counts: Counter[tuple[str, str | None]] = Counter()
        answers = self._answers or [error] * len(self.commands)
        for command, answer in zip(self.commands, answers, strict=True):
            if isinstance(command, Outgoing):
                error_type = (
                    attributes.type_of(answer) if isinstance(answer, BaseException) else None
                )
                counts[command.queue, error_type] += 1
        for (queue, error_type), count in counts.items():
            instruments.count_sent(queue, count, error_type)


def _about(task: Outgoing) -> dict[str, AttributeValue]:
    found: dict[str, AttributeValue] = {}
    if task.id is not None:
        found[attributes.MESSAGE_ID] = attributes.message_id(task.id)
    if task.name:
        found[attributes.TASK_NAME] = attributes.cut(task.name)
    return found
