"""What a node reserves for the answer to a claim: enough, and not the whole backlog."""

from taskq.commands import SubmitTask
from taskq.machine.machine import Machine
from taskq.machine.records.entry import encode_entry
from taskq.machine.records.view import MemoryView


def test_the_bound_follows_the_largest_waiting_task() -> None:
    view = MemoryView()
    machine = Machine(view)
    small = [SubmitTask(number.to_bytes(16), "q", "", bytes(100)) for number in range(1, 500)]
    machine.apply(encode_entry(0, 0, small))
    assert 1_000 < machine.claim_size_max(10) < 5_000
    machine.apply(encode_entry(0, 0, [SubmitTask(bytes(16), "q", "", bytes(50_000))]))
    assert 50_000 < machine.claim_size_max(1) < 51_000
    assert Machine(view).claim_size_max(1) > 50_000, "after a restart"
