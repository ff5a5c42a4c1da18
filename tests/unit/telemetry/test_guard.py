"""A program's own span processor that fails costs no task."""

import logging
from collections.abc import Callable
from typing import Any

import pytest
from opentelemetry import trace

from taskq.functions.function import Ended
from taskq.telemetry import observer
from taskq.telemetry.points import process_died, receiving, running, sending, settling
from tests.recorded import PROVIDER, Recorded
from tests.unit.telemetry.made import claimed, command, running_task


@pytest.mark.parametrize("moment", ["on_start", "on_end"])
def test_errors_of_a_span_processor_are_logged_once(
    recorded: Recorded,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    moment: str,
) -> None:
    def fail(*_: Any, **__: Any) -> None:
        raise RuntimeError("the processor is broken")

    monkeypatch.setattr(PROVIDER._active_span_processor, moment, fail)
    monkeypatch.setattr(observer, "_logged", False)
    task, ended = command(), Ended(True)
    with sending([task], "shop") as sent:
        assert sent(["an answer"]) == ["an answer"]
        assert [one.id for one in sent.commands] == [task.id]
    operations: list[Callable[[], Any]] = [
        lambda: receiving(["mails"], "worker-1"),
        lambda: running(running_task(task)),
        lambda: settling([claimed(task)], "worker-1"),
    ]
    for operation, outcome in zip(operations, ([claimed(task)], ended, ["state"]), strict=True):
        with operation() as told:
            assert told(outcome) is outcome
    process_died(claimed(task), "killed", 1.0)
    assert not trace.get_current_span().get_span_context().is_valid
    assert [record.levelno for record in caplog.records] == [logging.ERROR]
    assert recorded.spans() == []


def test_errors_of_the_work_itself_pass(recorded: Recorded) -> None:
    with pytest.raises(KeyError), sending([command()], "shop"):
        raise KeyError("tea")
    assert (recorded.span("send mails").attributes or {})["error.type"] == "KeyError"
