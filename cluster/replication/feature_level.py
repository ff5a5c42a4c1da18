"""Raises the cluster's feature level: at its founding, and when an operator orders it (A14).

An older version stops at the entry that raises the level. So the level is raised only if every
member, and every node that is being added, has told on its present connection that it runs the new
level. A node is added only if it has told that it runs the present level.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import structlog

from cluster.sinks import CallbackSink, Sink
from taskq.commands import RaiseLevel
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.levels import Build
from taskq.machine.machine import Machine
from taskq.messages.output import LARGE_VALUES, VALUE_TOO_LARGE, WriteValues, has_large_value
from taskq.registry import LATER
from taskq.text.refusal_text import RAISE_LEVEL_ADVICE

log = structlog.get_logger(__name__)

Builds = Mapping[str, Build | None]

# The leaders of a new cluster wait this long to hear from all members. If none does, the
# cluster stays at the first level until an operator raises it. Seconds.
FOUNDING_SECS = 10.0
RETRY_MS = 300
_BEING_RAISED = refuse(ErrorCode.UNAVAILABLE, "the feature level is being raised", RETRY_MS)
# Entry 1 is the same in every log.
FIRST_NO_OP = 2


def highest_common(builds: Builds) -> int:
    """The highest level that all of them can run; 0 if one was not heard from."""
    known = [build.level_max for build in builds.values() if build is not None]
    return min(known) if len(known) == len(builds) else 0


def obstacle(level: int, builds: Builds) -> str:
    """Why not all of them can run that level; empty if they can."""
    silent = sorted(node_id for node_id, build in builds.items() if build is None)
    if silent:
        return f"{', '.join(silent)} cannot be reached, and may run a version that does not have it"
    unfit = [
        f"{node_id} is {build.text()}"
        for node_id, build in sorted(builds.items())
        if build is not None and not build.runs(level)
    ]
    return "; ".join(unfit)


def unfit(node_id: str, level: int, builds: Mapping[str, Build]) -> str | None:
    """Why a node cannot be added to a cluster of that level. Empty if it can, None if it was not
    heard from on its present connection."""
    if node_id not in builds:
        return None
    why = obstacle(level, {node_id: builds[node_id]})
    return why and f"{why}, and the cluster is at {level}"


def _level_needed(command: Any) -> int:
    """Returns the lowest level whose versions can all decode a command."""
    if type(command) is WriteValues and has_large_value(command):
        return LARGE_VALUES
    return LATER.get(type(command), 0)


def too_early(command: Any, level: int) -> Refusal | None:
    """Refuses a command that members of an older version could not apply."""
    since = _level_needed(command)
    if since <= level:
        return None
    if type(command) is WriteValues and since == LARGE_VALUES:
        return VALUE_TOO_LARGE
    name = type(command).__name__
    text = f"{name} needs feature level {since}, and the cluster is at level {level}"
    return refuse(ErrorCode.UNKNOWN_MESSAGE, f"{text}: {RAISE_LEVEL_ADVICE}")


class FeatureLevel:
    """Proposes a higher level once all can run it, and refuses commands that come too early.

    `machine()`: the applied state.
    `builds()`: the versions of all members and of nodes that are being added. None for a node that
    was not heard from on its present connection.
    `last_builds()`: the same, but a member that is gone counts with what it told last.
    `propose`: see `Replica.propose`.
    """

    def __init__(
        self,
        machine: Callable[[], Machine],
        builds: Callable[[], Builds],
        last_builds: Callable[[], Builds],
        propose: Callable[[Any, Sink, Any], None],
    ) -> None:
        self._machine = machine
        self._builds = builds
        self._last_builds = last_builds
        self._propose = propose
        self._is_leader = False
        self._founding_until = 0.0
        self._raises = 0  # proposals to raise the level that are not applied yet
        self._proposed_level = 0  # the highest of those

    @property
    def coming(self) -> int:
        """The level at which a command that is proposed now will be applied."""
        return max(self._machine().level, self._proposed_level)

    def under_way(self) -> Refusal | None:
        """Refuses to add a node while the level is being raised: it was not checked for the new
        level."""
        return _BEING_RAISED if self._raises else None

    def refusal_of(self, command: Any) -> Refusal | None:
        """As `too_early`. If the level is about to be raised, the client is told to try again: the
        first command of a new cluster may need its level."""
        refusal = too_early(command, self._machine().level)
        if refusal is not None and (self._raises or self._founding_until):
            return _BEING_RAISED
        return refusal

    def too_new_for(self, node_id: str, command: Any) -> Refusal | None:
        """Refuses a command that the version of that member does not know. If it has a long list,
        that member would drop it unanswered, with all that was forwarded beside it."""
        refusal = too_early(command, self._machine().level)
        if refusal is None:
            return None
        build = self._last_builds().get(node_id)  # this node may only lag behind a raise
        return refusal if build is not None and _level_needed(command) > build.level_max else None

    def _raise(self, level: int, done: Callable[[Any], None]) -> None:
        """`done(value)`: None, or a `Refusal`."""

        def delivered(value: Any) -> None:
            self._raises -= 1
            if not self._raises:
                self._proposed_level = 0
            done(value)

        self._raises += 1
        self._proposed_level = max(self._proposed_level, level)
        self._propose(RaiseLevel(level), CallbackSink(delivered), None)

    # --- founding ---------------------------------------------------------------------------------

    def founded(self, now: float) -> None:
        """This process has just founded the cluster with the other members. Only such a node, and
        the first leader, raise the level unasked: later the members may have been upgraded."""
        self._founding_until = now + FOUNDING_SECS

    def leads(self, noop_index: int, now: float) -> None:
        """This node leads from now on, and its no-op is entry `noop_index`; 0: it does not lead any
        more. The leader of a new cluster proposes the level before anything else, if it has heard
        from all members."""
        self._is_leader = noop_index > 0
        if noop_index == FIRST_NO_OP:
            self.founded(now)
        self.look(now)

    def look(self, now: float) -> None:
        """Twice a second."""
        if not self._founding_until or self._raises:
            return
        highest = highest_common(self._last_builds())
        if 0 < highest <= self._machine().level:
            self._founding_until = 0.0
        elif now >= self._founding_until:
            self._founding_until = 0.0
            if self._is_leader:
                log.warning(
                    "the new cluster stays at feature level 1, because not all members have"
                    " responded. Run `taskq cluster upgrade` to raise it"
                )
        elif highest and self._is_leader:
            self._raise(highest, lambda _: None)  # after a refusal, the next leader proposes it

    # --- ordered by an operator -------------------------------------------------------------------

    def raise_to(self, level: int, sink: Sink, tag: Any) -> None:
        """On the leader: raises the level to `level`, 0: to the highest that all of them can run.
        Delivers (the level before, the level) when the entry is applied, or a `Refusal`."""
        current, builds = self._machine().level, self._builds()
        target = level or highest_common(builds) or current + 1

        def done(value: Any) -> None:
            sink.deliver(tag, value if isinstance(value, Refusal) else (current, target))

        why = obstacle(target, builds)
        if target < current:
            why = f"it cannot be lowered to {target}"
        if target == current:
            sink.deliver(tag, (current, current))
        elif why:
            text = f"the feature level stays at {current}: {why}"
            sink.deliver(tag, refuse(ErrorCode.WRONG_STATE, text))
        else:
            log.warning(
                "the cluster's feature level is being raised at an operator's request. Older"
                " versions can no longer join",
                level=target,
                before=current,
            )
            self._raise(target, done)
