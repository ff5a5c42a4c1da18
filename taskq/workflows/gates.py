"""Keeps the members of a failed `asyncio.gather` from overtaking the code that undoes their work.

`gather` raises the first exception of a member at once, and lets the others go on. So that
exception is held at a *gate* until the steps that they have begun are over. While it is being
handled, they begin no further work.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Set
from contextlib import contextmanager

from taskq.workflows.branches import Branch, current_branch


class Gates:
    """The steps that are under way, and the futures that wait for some of them."""

    def __init__(self) -> None:
        # By name, the steps that have begun and not returned, with their branches.
        self._steps: dict[str, Branch] = {}
        # Each gate with the steps that it waits for.
        self.closed: dict[asyncio.Future[None], set[str]] = {}

    @contextmanager
    def passing(self, name: str) -> Iterator[None]:
        """Meanwhile the caller is in the step `name`, which has begun in this run or before."""
        self._steps[name] = current_branch.get()
        try:
            yield
        finally:
            del self._steps[name]
            if self.closed:
                asyncio.get_running_loop().call_soon(self._open)

    def close(self, handler: Branch, members: Set[Branch]) -> asyncio.Future[None] | None:
        """What `handler` waits for before it gets the exception of a `gather`; None if nothing."""
        for member in members:
            member.left_by = handler
        names = {name for name, one in self._steps.items() if not members.isdisjoint(one.line())}
        if not names:
            return None
        self.closed[gate := asyncio.get_running_loop().create_future()] = names
        return gate

    def _open(self) -> None:
        for gate, names in list(self.closed.items()):
            if gate.done() or names.isdisjoint(self._steps):
                del self.closed[gate]
                if not gate.done():
                    gate.set_result(None)


def is_being_undone(branch: Branch) -> bool:
    """Whether a branch belongs to a `gather` whose exception is being handled."""
    return any(one.left_by and one.left_by.is_handling() for one in branch.line())
