"""Keeps the members of a failed `asyncio.gather` from overtaking the code that undoes their work.

`gather` raises the first exception of a member at once, and lets the others go on. So that
exception is held at a *gate* until the steps that they have begun are over; a cancel does not wait
for their retries. While the exception is being handled, they begin no further work.
"""

from __future__ import annotations

import asyncio
from collections.abc import Set

from taskq.workflows.branches import Branch, current_branch


class Gates:
    """The steps that are under way, and the futures that wait for some of them."""

    def __init__(self) -> None:
        # By name, the steps that have begun and not returned, with their branches.
        self._steps: dict[str, Branch] = {}
        # Those of them that wait for a retry.
        self._resting: set[str] = set()
        # Each gate with the steps that it waits for, and whether also for their retries.
        self.closed: dict[asyncio.Future[None], tuple[set[str], bool]] = {}

    def begin(self, name: str) -> None:
        """The caller is in the step `name`, which has begun in this run or an earlier one."""
        self._steps[name] = current_branch.get()
        self._resting.discard(name)

    def rest(self, name: str) -> None:
        """The same, but the step waits for a retry."""
        self._steps[name] = current_branch.get()
        self._resting.add(name)
        self._look()

    def end(self, name: str) -> None:
        """The step returns or raises, whether it has begun or not."""
        self._steps.pop(name, None)
        self._resting.discard(name)
        self._look()

    def awaits(self, name: str) -> bool:
        """Whether a gate waits for the retries of this step."""
        return any(with_retries and name in names for names, with_retries in self.closed.values())

    def close(
        self, handler: Branch, members: Set[Branch], *, awaits_retries: bool
    ) -> asyncio.Future[None] | None:
        """What `handler` waits for before it gets the exception of a `gather`; None if nothing."""
        for member in members:
            member.left_by = handler
        names = {name for name, one in self._steps.items() if not members.isdisjoint(one.line())}
        if self._are_over(names, awaits_retries):
            return None
        self.closed[gate := asyncio.get_running_loop().create_future()] = names, awaits_retries
        return gate

    def _are_over(self, names: set[str], with_retries: bool) -> bool:
        return all(
            one not in self._steps or (one in self._resting and not with_retries) for one in names
        )

    def _look(self) -> None:
        if self.closed:  # the code behind a step moves first
            asyncio.get_running_loop().call_soon(self._open)

    def _open(self) -> None:
        for gate, awaited in list(self.closed.items()):
            if gate.done() or self._are_over(*awaited):
                del self.closed[gate]
                if not gate.done():
                    gate.set_result(None)


def is_being_undone(branch: Branch) -> bool:
    """Whether a branch belongs to a `gather` whose exception is being handled."""
    return any(one.left_by and one.left_by.is_handling() for one in branch.line())
