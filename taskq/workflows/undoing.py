"""Keeps the branches of a run from disturbing an undo.

asyncio lets the siblings of a task go on when that fails, and cuts them off when their maker does.
Four rules prevent what would follow from that. A branch *undoes* while it is in a shielded step,
or waits under `taskq.shield()`. After a cancel, any wait in a handler counts. Before, it may be a
fallback that takes days, which must not hold up the others.

- An undo waits for the steps that the siblings of a failed branch have called.
- These begin no further work while the exception is being handled.
- An exception leaves a branch only when none of its siblings undoes.
- If the cancel is about to leave the function, the other branches get it, too, and may undo.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import time
from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any, NoReturn

from taskq.workflows.awaiting import is_awaited, is_in_group
from taskq.workflows.branches import Branch, Stepping, current_branch
from taskq.workflows.cancel import Shield
from taskq.workflows.waits import Rest

if TYPE_CHECKING:
    from taskq.workflows.conductor import Conductor

# How long an undo waits for a running step. That may be one which only the undo can end.
OVERTAKE_SECS = 15.0

_log = logging.getLogger("taskq.worker")


class Undoing:
    """The rules for the branches of one run."""

    def __init__(self, conductor: Conductor) -> None:
        self._conductor, self._run = conductor, conductor.run
        # Orders the making of branches, and their failures.
        self.clock = itertools.count(1)
        # The steps that an undo has waited for in vain.
        self._overtaken: set[str] = set()
        # Whether the cancel is about to leave the function, and the error of an undo since then.
        self._is_ending = False
        self._failed_undo: Exception | None = None
        # The maker of a branch that has ended with the cancel since the last result, and when.
        self._cancel_leaves: tuple[Branch | None, int] | None = None
        # The last branch outside of task groups that has ended with it, and whether it was awaited.
        self._has_cancel: tuple[asyncio.Task[Any] | None, bool] = None, False

    def undoes(self, branch: Branch, beside: Branch | None = None) -> bool:
        """Whether a branch undoes now. A shield that it shares with `beside` does not count: the
        error of one part of an undo may be what ends the wait of another."""
        cancel = self._run.cancel
        if branch.step:
            return branch.step in cancel.undos
        need = self._conductor.need_of(branch)
        if need is None or isinstance(need, Rest):
            return False
        if branch.shield == Shield.ALL:
            return beside is None or beside.shield != Shield.ALL
        return cancel.is_raised and (branch.is_handling() or cancel.is_undo_among([need.name]))

    def got_cancel(self) -> None:
        """The cancel is raised in the caller's branch. That counts as a failure of its tasks."""
        branch = current_branch.get()
        branch.has_had_cancel, branch.failed_at = True, next(self.clock)

    # --- the way of the cancel to the main task --------------------------------------------------

    def failed(self, error: BaseException) -> None:
        """The caller's branch is ending with an exception. A task group passes that on."""
        if self._run.cancel.is_in(error):
            self._cancel_leaves = current_branch.get().maker, next(self.clock)
            if not is_in_group(task := asyncio.current_task()):
                self._has_cancel = task, is_awaited(task)

    @property
    def is_beside_cancel(self) -> bool:
        """Whether a sibling of the caller's branch has just ended with the cancel, which has not
        reached their maker yet."""
        if self._cancel_leaves is None:
            return False
        maker, order = self._cancel_leaves
        return any(
            one.maker is maker and one.made_at < order for one in current_branch.get().line()
        )

    def ended(self, task: asyncio.Task[Any]) -> None:
        """The task of a branch is done. Nobody else has heard of that yet."""
        if task is self._has_cancel[0] and (error := task.exception()):
            self._run.cancel.drop(error, is_awaited=self._has_cancel[1])

    def settle(self) -> None:
        """No branch moves, so an exception has come as far as it can."""
        self._cancel_leaves = None

    # --- before a step or child -------------------------------------------------------------------

    async def give_way(self, *, is_shielded: bool) -> None:
        """Returns when the caller may begin work."""
        branch = current_branch.get()
        if is_shielded:
            await self._await_steps(branch)
        elif _is_left_behind(branch) and not self._is_awaited(branch):
            await self._conductor.wait(Rest(lambda: not _is_left_behind(branch)))

    def _is_awaited(self, branch: Branch) -> bool:
        """Whether a branch is in a step that an undo waits for: one that was called before the
        failure, with its retries. After a cancel, only a running one counts."""
        if self._run.cancel.is_raised or not branch.step:
            return branch.stepping is Stepping.BEGUN
        makers = itertools.islice(branch.line(), 1, None)
        is_early = any(branch.called_at < maker.failed_at for maker in makers)
        return is_early or branch.stepping is not Stepping.NOT_BEGUN

    async def _await_steps(self, undo: Branch) -> None:
        handlers = {
            one for one in undo.line() if one.failed_at and (one is undo or one.is_handling())
        }
        if not handlers:
            return
        run, undos = self._run, self._run.cancel.undos
        steps = [
            (branch, branch.step)
            for branch in self._conductor.branches
            if self._is_awaited(branch) and branch.step not in undos
            if any(one.maker in handlers and one.has_failed_sibling for one in branch.line())
        ]
        limit = run.host.clock() + self.wait_secs()

        def is_over() -> bool:
            while steps and self._is_over(*steps[-1], limit):
                steps.pop()
            return not steps

        if not is_over():
            await self._conductor.wait(Rest(is_over, is_firm=True))

    def _is_over(self, branch: Branch, name: str, limit: float) -> bool:
        run = self._run
        if branch.step != name or not self._is_awaited(branch):
            return True
        if name in run.steps.running and name not in self._overtaken and run.host.clock() > limit:
            self.overtake(name)
        return name in self._overtaken

    def wait_secs(self) -> float:
        """How many seconds to wait for a running step. The run keeps half of its time limit."""
        return max(min(OVERTAKE_SECS, self._run.context.room_until - time.time()), 0)

    def overtake(self, name: str) -> None:
        """The run goes on, although this step has not ended."""
        self._overtaken.add(name)
        text = "Task %s %s goes on, although its step %r is still running."
        _log.warning(text, self._run.context.name, self._run.context.id, name)

    # --- at the end of a branch -------------------------------------------------------------------

    def hold(self, branch: Branch, error: Exception) -> Coroutine[Any, Any, NoReturn] | None:
        """A branch is ending with an exception. Returns what it does first, if anything."""
        maker, run = branch.maker or branch, self._run
        maker.failed_at = next(self.clock)
        if self._is_ending and run.cancel.is_undo_among(run.failed_steps(error)):
            self._failed_undo = self._failed_undo or error
        if run.is_halted or self._conductor.is_alone or self._is_ending:
            return None
        is_leaving = maker is branch and run.cancel.is_in(error)
        self._is_ending = is_leaving and not run.cancel.is_of_old_version
        if self._is_ending or self._is_awaiting_undo(branch, maker):
            return self._leave(branch, maker, error)
        return None

    def _is_awaiting_undo(self, branch: Branch, maker: Branch) -> bool:
        """Whether `maker` undoes, or another branch than `branch` that it has made."""
        return any(
            one is not branch and maker in one.line()
            for one in reversed(list(self._conductor.branches))  # the last is likely to end last
            if self.undoes(one, branch) or (self._is_ending and one.stepping is Stepping.BEGUN)
        )

    async def _leave(self, branch: Branch, maker: Branch, error: Exception) -> NoReturn:
        def is_over() -> bool:
            is_told = self._is_ending and self._tell_others()
            return not (is_told or self._is_awaiting_undo(branch, maker))

        cancel = self._run.cancel
        is_cancel = cancel.is_in(error)
        maker.leaving_count += 1
        cancel.held_count += is_cancel
        try:
            await self._conductor.wait(Rest(is_over, is_firm=True))
        except asyncio.CancelledError:
            if self._conductor.is_stopping:  # for the workflow's code, the branch has ended
                raise
        finally:
            maker.leaving_count -= 1
            cancel.held_count -= is_cancel
        raise self._failed_undo if self._failed_undo and maker is branch else error

    async def spare_group(self) -> None:
        """Before the cancel is raised in the body of a task group, which would cancel its tasks:
        waits until none of them undoes."""
        branch, conductor = current_branch.get(), self._conductor
        members = {one for one in conductor.in_groups() if one.maker is branch}

        def is_over() -> bool:
            undoers = filter(self.undoes, conductor.branches)
            return all(members.isdisjoint(one.line()) for one in undoers)

        if members and not is_over():
            await conductor.wait(Rest(is_over, is_firm=True))

    def _tell_others(self) -> bool:
        """Raises the cancel in the branches that wait and have not had it. Returns whether there
        were any. Every run does so at the same point, so no place is stored."""
        is_told = False
        for branch in self._conductor.branches:
            need = None if branch.has_had_cancel else self._conductor.need_of(branch)
            is_parked = isinstance(need, Rest) and not need.is_firm
            if need and (is_parked or not (need.is_shielded or need.is_decided)):
                self._conductor.end_wait(branch, self._run.cancel.echo())
                is_told = True
        return is_told


def _is_left_behind(branch: Branch) -> bool:
    """Whether the exception of a sibling of the branch, or of its makers, is being handled."""
    return any(
        one.maker
        and one.has_failed_sibling
        and (one.maker.leaving_count or one.maker.is_handling())
        for one in branch.line()
    )
