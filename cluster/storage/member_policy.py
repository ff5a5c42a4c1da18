"""Decides how a cluster member recovers if its Raft log or its state is missing or damaged.

The state is the database that results from applying the log. A member never refuses to start
because of damage, since the other members can send it the missing data. This module only makes the
plan. `member_stores.py` carries the plan out on a real disk, and tests do so on a simulated disk.

To "renew" a database is to move it to `set-aside/` and create an empty one. A node with a renewed
log may not vote until it has caught up (rule A8 in `cluster/DESIGN.md`). In the table, the first
matching row applies.

| log                        | state                      | log action | state action |
|----------------------------|----------------------------|------------|--------------|
| never existed              | missing                    | create     | create       |
| never existed              | intact                     | renew      | keep         |
| never existed              | damaged                    | renew      | renew        |
| lost or damaged            | intact                     | renew      | keep         |
| lost or damaged            | missing                    | renew      | create       |
| lost or damaged            | damaged                    | renew      | renew        |
| intact, starts at entry 1  | missing                    | keep       | create       |
| intact, starts at entry 1  | damaged                    | keep       | renew        |
| intact, starts later       | missing                    | renew      | create       |
| intact, starts later       | damaged                    | renew      | renew        |
| intact                     | ends before the log starts | renew      | renew        |
| intact but too short       | ahead of the log           | renew      | keep         |
| intact                     | intact                     | keep       | keep         |
"""

import enum
from dataclasses import dataclass


class LogFound(enum.Enum):
    """The condition of the log on disk."""

    NEW = "new"  # the folder has never had a log
    WHOLE = "whole"  # intact
    LOST = "lost"  # damaged, or missing although it once existed


class StateFound(enum.Enum):
    """The condition of the state on disk."""

    MISSING = "missing"
    WHOLE = "whole"
    DAMAGED = "damaged"


class Step(enum.Enum):
    """The action for the log or the state."""

    KEEP = "keep"
    CREATE = "create"  # create a database where none exists
    RENEW = "renew"  # move the old database away, and create an empty one


@dataclass(frozen=True, slots=True)
class Found:
    """The facts about the log and the state on which the plan is based."""

    log: LogFound
    state: StateFound
    # The indexes of the log's first and last entries. Both are 0 if the log is empty.
    first: int = 0
    last: int = 0
    # Whether the log is already marked as non-voting.
    non_voting: bool = False
    # The last entry that the state includes.
    index: int = 0
    # Whether the state is a received snapshot that has not been written to since. Such a state may
    # be ahead of the log. The log then restarts from the state (rule A12 in `cluster/DESIGN.md`).
    as_received: bool = False

    @property
    def lost_end(self) -> bool:
        """Whether the log has lost its last entries, although it looks intact.

        A state that includes entries beyond the log's end proves the loss. A state that includes
        only entry 1 proves nothing, because that entry is the same in every log.
        """
        if self.log is not LogFound.WHOLE or self.state is not StateFound.WHOLE:
            return False
        if self.as_received or self.non_voting:
            return False  # after a snapshot or an earlier loss, the state may be ahead of the log
        return self.index > max(self.last, 1)

    @property
    def gap(self) -> bool:
        """Whether entries between the state and the log are missing."""
        next_to_apply = self.index + 1 if self.state is StateFound.WHOLE else 1
        return self.log is LogFound.WHOLE and next_to_apply < self.first


@dataclass(frozen=True, slots=True)
class MemberPlan:
    """The actions to take. The log's action must be carried out first."""

    log: Step
    state: Step
    non_voting: bool = False  # whether the new log is marked as non-voting


def plan_member(found: Found, *, listed: bool) -> MemberPlan:
    """Returns the plan according to the table in the module's docstring.

    `listed` is true if the node founded the cluster with this data folder. Only then may a node
    with a new log vote immediately (rule A9 in `cluster/DESIGN.md`).
    """
    if found.log is LogFound.NEW and found.state is StateFound.MISSING:
        return MemberPlan(Step.CREATE, Step.CREATE, non_voting=not listed)
    if found.state is StateFound.MISSING:
        state_step = Step.CREATE
    elif found.state is StateFound.DAMAGED or found.gap:
        state_step = Step.RENEW
    else:
        state_step = Step.KEEP
    if found.log is not LogFound.WHOLE or found.gap or found.lost_end:
        return MemberPlan(Step.RENEW, state_step, non_voting=True)
    return MemberPlan(Step.KEEP, state_step)
