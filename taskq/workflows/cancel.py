"""The request to cancel a workflow, and the place at which a run raises it."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import TYPE_CHECKING

from taskq.messages.steps import SEPARATOR, StepResult
from taskq.workflows.errors import CancelRequested
from taskq.workflows.history import CANCEL_POINT

if TYPE_CHECKING:
    from taskq.workflows.run import Run
    from taskq.workflows.waits import Need


class Cancel:
    """Decides between a cancel and the result of a wait."""

    def __init__(self, run: Run) -> None:
        self._run = run
        # The number of the request, until it has been raised; else 0.
        self.number = 0
        self.has_branches = False
        self._raised: CancelRequested | None = None

    def learn(self, number: int) -> bool:
        """The cluster has told the number of the request. Returns whether that is news."""
        is_news = self._raised is None and number != self.number
        if is_news:
            self.number = number
        return is_news

    def turn(self, need: Need) -> int:
        """The number of the result that ends a wait; 0 if there is none yet."""
        number = need.number(self._run)
        return self.number if self.number and self._cancels(need, number) else number

    def check_wait(self, need: Need) -> None:
        """Raises CancelRequested if that ends the wait."""
        if self.number and self._cancels(need, need.number(self._run)):
            raise self._raise(need.name, need.place)

    def _cancels(self, need: Need, number: int) -> bool:
        point = self._run.history.cancel_point
        if point == need.place:
            return True
        if need.is_stored or (point is not None and self.has_branches):
            return False
        return not number or number > self.number

    def check(self, name: str, *, is_in_turn: bool = False) -> None:
        """Before a new step: raises CancelRequested if that is due."""
        point = self._run.history.cancel_point
        if self.number and (is_in_turn or not self.has_branches or point in (None, name)):
            raise self._raise(name, name)

    def check_restart(self) -> None:
        """Before a restart, which keeps a request that has not been raised."""

    def forget_point(self) -> bool:
        """No branch has come to that place, so the code has changed."""
        if not (self.number and self.has_branches):
            return False
        self.has_branches = False
        self._run.exchange.version += 1
        return True

    def _raise(self, name: str, place: str) -> CancelRequested:
        run = self._run
        if run.history.cancel_point is None:
            point = f"{name}{SEPARATOR}(cancel)"
            run.exchange.store(StepResult(point, CANCEL_POINT, json.dumps(place).encode()))
        self.number = 0
        run.exchange.version += 1
        self._raised = CancelRequested(f"task {run.context.id} was cancelled")
        return self._raised

    def ends_task(self, errors: Sequence[BaseException]) -> bool:
        """Whether the task ends as cancelled, now that its function has ended with these."""
        is_missed = not errors and self.number and self._run.history.cancel_point is not None
        return bool(is_missed) or any(one is self._raised for one in errors)
