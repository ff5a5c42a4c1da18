"""The steps from the present members to NAME-0, NAME-1 and so on, as a StatefulSet names its pods.
Pure."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from taskq.cli.command import Failure
from taskq.cli.terminal.quantity import list_text
from taskq.quorum import relied_on, voters
from taskq.results import ClusterStatus, MemberRole, MemberView

_NUMBERED = re.compile(r"(?P<name>.+)-(?P<number>0|[1-9][0-9]*)")


class Plan(NamedTuple):
    """What is left to do, in the order of the fields and of their lists."""

    cancel: list[str]  # nodes that are being added, and are not wanted
    add: list[str]
    successor: str  # takes over from a leader that is to be removed
    remove: list[str]
    obstacle: str  # why the removals would cost the majority

    @property
    def is_done(self) -> bool:
        """Whether the members are the wanted ones."""
        return not (self.cancel or self.add or self.remove)


def nodes_of(status: ClusterStatus) -> list[MemberView]:
    """The members, and nodes that are being added or were removed."""
    return [MemberView(*one) for one in status.members]


def name_of(status: ClusterStatus, given: str | None) -> str:
    """The name that all members begin with. Raises Failure if there is none, or not the given."""
    members = [one.node_id for one in voters(nodes_of(status))]
    names = {found["name"] if (found := _NUMBERED.fullmatch(one)) else "" for one in members}
    name = given or min(names, default="")
    if not name or names != {name}:
        example = name or "NAME"
        raise Failure(
            f"The members are {list_text(members)}, and not {example}-0, {example}-1 and so on:"
            " nothing was changed. Use `taskq cluster add NODE HOST:PORT` and"
            " `taskq cluster remove NODE`."
        )
    return name


def plan(status: ClusterStatus, name: str, count: int, *, adds: bool) -> Plan:
    """The steps to `count` members. Without `adds`, missing members stay missing."""
    nodes = nodes_of(status)
    members = {one.node_id: one for one in voters(nodes)}
    learners = [one.node_id for one in nodes if one.role == MemberRole.LEARNER]
    wanted = [f"{name}-{number}" for number in range(count)]
    add = [one for one in wanted if adds and one not in members]
    add.sort(key=lambda one: one not in learners)  # a change that has begun holds up all others
    staying = [members[one] for one in wanted if one in members]
    # Members that are down go first: then no step needs more healthy members than the last one.
    going = sorted(
        (one for one in members.values() if one.node_id not in wanted),
        key=lambda one: (relied_on(one), -int(one.node_id.rpartition("-")[2])),
    )
    remove = [one.node_id for one in going]
    healthy = [one.node_id for one in staying if relied_on(one)]
    return Plan(
        cancel=[one for one in learners if one not in wanted],
        add=add,
        successor=healthy[0] if healthy and status.leader in remove else "",
        remove=remove,
        obstacle=_obstacle(staying, len(add), remove),
    )


def _obstacle(staying: Sequence[MemberView], added_count: int, remove: Sequence[str]) -> str:
    count = len(staying) + added_count
    ailing = [one for one in staying if not relied_on(one)]
    healthy, needed = count - len(ailing), count // 2 + 1
    if not remove or healthy >= needed:
        return ""
    without = f"Without {list_text(sorted(remove))}"
    if not count:
        return f"{without}, no member would be left."
    reasons = "; ".join(f"{one.node_id}: {one.state or one.role}" for one in ailing)
    return (
        f"{without}, the cluster would lose its majority: {healthy} of {count} members would be"
        f" healthy, and it needs {needed} ({reasons})."
    )
