"""A leader with a wall clock that the test sets, and a follower that restarts before each entry."""

from datetime import datetime
from typing import Any

from taskq import commands
from taskq.machine.account import Account
from taskq.machine.machine import Machine
from taskq.machine.records.entry import encode_entry
from taskq.machine.records.view import MemoryView
from taskq.machine.schedules.planner import Planner
from taskq.messages.schedules import DUE_HEADER, GetSchedule, PutSchedule, ScheduleView
from taskq.results import Done


def ms(date: str) -> int:
    """Converts an ISO date to milliseconds since the epoch."""
    return round(datetime.fromisoformat(date).timestamp() * 1000)


START = ms("2027-01-04T00:00Z")


def mistakes(values: dict[bytes, bytes]) -> list[str]:
    account = Account()
    for key, value in sorted(values.items()):
        account.take(key, value)
    return list(account.mistakes())


class Leader:
    """A leader that fires schedules. Times are given in seconds after `START`."""

    def __init__(self, level: int = 2) -> None:
        self.view = MemoryView()
        self._follower = MemoryView()
        self.wall = START
        self.level = level
        self.machine = Machine(self.view)
        self.planner = Planner()
        self.apply(commands.RaiseLevel(level))

    def apply(self, *entry_commands: Any) -> Any:
        """Applies commands as one entry, checks the follower, and returns the last reply."""
        entry = encode_entry(0, self.wall, entry_commands, self.level)
        result = self.machine.apply(entry).results[-1]
        Machine(self._follower).apply(entry)
        assert self._follower.values == self.view.values
        assert mistakes(self.view.values) == []
        return self.machine.reply(result)

    def do(self, command: Any) -> Any:
        """Applies a command, fires the schedules that are due, and returns the reply."""
        result = self.apply(command)
        self.settle()
        return result

    def put(self, name: str = "s", **fields: Any) -> None:
        assert self.do(PutSchedule(name, "q", **fields)) == Done()

    def plan(self) -> Any:
        return self.planner.plan(self.machine.state, self.wall)

    def settle(self) -> None:
        """Fires schedules until none is due."""
        for _ in range(200):
            if self.planner.next_wake(self.machine.state, self.wall) > self.wall:
                return
            if (fire := self.plan()) is not None:
                self.apply(fire)
        raise AssertionError("the leader never comes to rest")

    def at(self, *moments: float) -> None:
        """Sets the wall clock to each of these times in turn, and fires what is due."""
        for secs in moments:
            self.wall = START + round(secs * 1000)
            self.settle()

    def replace(self) -> None:
        """Simulates a failover to another node."""
        self.machine = Machine(self.view)
        self.planner = Planner()
        self.planner.begin(self.machine.state)
        self.settle()

    def tasks(self) -> list[Any]:
        return self.machine.ask(commands.ListTasks(limit=1000)).tasks

    def dues(self) -> list[float]:
        """Returns the due time of each submitted task."""
        return [(ms(task.headers[DUE_HEADER]) - START) / 1000 for task in self.tasks()]

    def end_all(self) -> None:
        self.do(commands.PurgeQueue("q"))

    def get(self, name: str = "s") -> ScheduleView:
        return self.machine.ask(GetSchedule(name))
