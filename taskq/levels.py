"""Feature levels: `apply` does something new only when all members can do it (A14).

A cluster has a level, which is part of its replicated state. A version runs a range of levels, and
reads every entry and state of these. While old and new versions work side by side, the level stays
as it is. `taskq cluster upgrade` raises it when all members can run the next one. Nothing lowers
it.

To change what an entry does, give the change the next number here, and let the machine do the new
thing only if `State.runs(number)`. A new command names its level in the registry (`since`), and is
not proposed before. Never add a field to a command that goes through the log: make a new command,
with a code of its own.
"""

from __future__ import annotations

from typing import NamedTuple

# The levels that this version runs, with what each brought. A level is dropped, the lowest first,
# only when no cluster that runs it may be upgraded to this version any more.
FEATURES = {
    1: "the first version",
    2: "the cluster's wall time can be set back after all clocks were wrong; empty queues are"
    " replaced at the maximum; indexed listings; schedules, unique tasks, limits, lanes,"
    " webhooks and maps",
    3: "a submit joins only a task that will do its work; fair shares for short-lived lanes;"
    " reservations for tasks that need several limits; the schedules of the latest deploy take"
    " precedence; tags, kept arguments, and search in the order of time; actions on many tasks,"
    " stopping workers, and counts by task name; rates of lanes; workflows; output, progress and"
    " kept logs",
    4: "caps of queues and lanes; a bound of their own for delayed tasks; new workflows wait at"
    " steps_max_bytes; short tasks with lanes or limits are claimed ahead; a restart keeps unread"
    " signals in place; a repeated change of a map may have another TTL; shielded children;"
    " a workflow goes on while one of its steps awaits a retry; a restart keeps earlier"
    " output, and encrypts the workflow; encrypted output is limited by its clear size; unread"
    " signals are shown, and their keys count across restarts; a workflow that has lost its first"
    " run can undo it",
}
LEVEL_MIN = min(FEATURES)
LEVEL_MAX = max(FEATURES)
# The level of a state that names none. The first byte of an entry is its level.
LEVEL_FIRST = 1
# The highest level that fits this byte.
LEVEL_LIMIT = 255


class Build(NamedTuple):
    """What a node runs: the package's version, and the levels that it can run."""

    version: str
    level_min: int = LEVEL_MIN
    level_max: int = LEVEL_MAX

    def runs(self, level: int) -> bool:
        """Whether it can be a member of a cluster of this level."""
        return self.level_min <= level <= self.level_max

    def text(self) -> str:
        """Such as "taskq 0.1.0, which runs feature level 1"."""
        levels = f"{self.level_min} to {self.level_max}"
        if self.level_min == self.level_max:
            levels = str(self.level_max)
        return f"taskq {self.version}, which supports feature level {levels}"
