"""Tasks by the beginning of their id."""

from taskq import commands
from taskq.machine.machine import Machine
from tests.unit.machine.test_bounds import CountingView, apply, fill

IDS = [bytes.fromhex(text.ljust(32, "0")) for text in ("0000", "0abc1", "0abc2", "0abd", "ffff")]


def between(prefix: str) -> commands.FindTasks:
    return commands.FindTasks(*(bytes.fromhex(prefix.ljust(32, rest)) for rest in "0f"))


def test_ids_that_begin_alike() -> None:
    machine = Machine(CountingView())
    for task_id in IDS:
        apply(machine, commands.SubmitTask(task_id, "q"))
    wanted = {"0000": [0], "0abc": [1, 2], "0abc1": [1], "0abd": [3], "ffff": [4], "0abe": []}
    for prefix, places in wanted.items():
        found = machine.ask(between(prefix))
        assert found == ([IDS[place] for place in places], False), prefix
    assert machine.ask(between(IDS[1].hex())).task_ids == [IDS[1]]


class Other:
    only = "other"

    def covers(self, queue: str) -> bool:
        return queue == self.only

    def holds(self, _: bytes) -> bool:
        return False


def test_few_are_looked_at_and_those_of_others_are_not_there() -> None:
    view = CountingView()
    machine = Machine(view)
    fill(machine, 5_000)
    view.calls.clear()
    found = machine.ask(between("0000"))
    assert (len(found.task_ids), found.more) == (10, True)
    assert view.calls["scanned"] <= 100
    assert machine.ask(between("0000"), Other()) == ([], True)
