"""The leader warns long before there are as many queues as there may be."""

import pytest

from cluster.monitors import duties
from taskq import commands
from taskq.levels import LEVEL_MAX
from taskq.machine.machine import Machine
from taskq.machine.records.entry import encode_entry
from taskq.machine.records.view import MemoryView


def test_it_warns_from_four_fifths_on(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(duties, "QUEUE_COUNT_MAX", 10)
    machine = Machine(MemoryView())
    machine.apply(encode_entry(0, 0, [commands.RaiseLevel(LEVEL_MAX)]))
    for number in range(8):
        assert duties.queue_warning(machine) == ""
        made = commands.SubmitTask(bytes([number + 1]) * 16, f"q{number}")
        machine.apply(encode_entry(0, 0, [made], LEVEL_MAX))
    assert "in use" in duties.queue_warning(machine)
    machine.apply(encode_entry(0, 0, [commands.CancelTask(b"\1" * 16)], LEVEL_MAX))
    assert duties.queue_warning(machine) == "", "an empty queue gives way"
