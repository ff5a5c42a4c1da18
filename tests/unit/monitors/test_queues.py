"""The leader warns long before there are as many queues as there may be."""

import pytest

from cluster.monitors import duties
from taskq import commands
from taskq.machine.machine import Machine
from taskq.machine.records.entry import encode_entry
from taskq.machine.records.view import MemoryView


@pytest.mark.parametrize(("level", "remedy"), [(1, "taskq cluster upgrade"), (2, "in use")])
def test_it_warns_from_four_fifths_on(
    monkeypatch: pytest.MonkeyPatch, level: int, remedy: str
) -> None:
    monkeypatch.setattr(duties, "QUEUE_COUNT_MAX", 10)
    machine = Machine(MemoryView())
    machine.apply(encode_entry(0, 0, [commands.RaiseLevel(level)]))
    for number in range(8):
        assert duties.queue_warning(machine) == ""
        made = commands.SubmitTask(bytes([number + 1]) * 16, f"q{number}")
        machine.apply(encode_entry(0, 0, [made], level))
    assert remedy in duties.queue_warning(machine)
    machine.apply(encode_entry(0, 0, [commands.CancelTask(b"\1" * 16)], level))
    assert (duties.queue_warning(machine) == "") is (level == 2), "an empty queue gives way"
