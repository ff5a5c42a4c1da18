"""Passes a cancellation on to the other members of a `gather`, before the workflow ends.

The cancellation is raised in one branch, and `asyncio.gather` lets the others continue. These
*leftovers* would be cut off when the workflow's function ends, without the steps in their `except`
and `finally` blocks. So each of them receives a CancelRequested of its own first. Meanwhile, no
branch begins unshielded work.

That needs no cancel points, because a replay ends the function after the same result.
"""

from collections.abc import Container
from typing import TYPE_CHECKING

from taskq.workflows.coroutines.awaiting import WaitKind, is_awaited, is_gathered, is_in_group
from taskq.workflows.coroutines.branches import Branch, Until
from taskq.workflows.runs.errors import CancelRequested, causes, explicit_causes

if TYPE_CHECKING:
    from taskq.workflows.coroutines.conductor import Conductor


async def cancel_leftovers(conductor: Conductor) -> None:
    """Raises the cancellation in each leftover, and waits for their handlers.

    Raises the exception with which such a handler has failed, if any.
    """
    run = conductor.run
    if run.is_halted or not (run.cancel.is_raised and run.cancel.is_final):
        return
    branches = conductor.branches.values()
    conductor.undoing.has_function_ended = True
    cancelled: dict[Branch, None] = {}  # An ordered set.

    def has_news() -> bool:
        return not any(map(_is_leftover, branches)) or bool(_cancellable(conductor, cancelled))

    while any(map(_is_leftover, branches)):
        # This wait also ends if no branch can continue, and none is undoing.
        await conductor.wait(Until(has_news))
        waiting = _cancellable(conductor, cancelled)
        if not waiting:
            break
        # A task group cancels its other tasks, which must not be in their handlers by then.
        ungrouped = [branch for branch in waiting if not _is_inside_group(branch)]
        for branch in ungrouped or waiting[:1]:
            _cancel(conductor, branch)
            cancelled[branch] = None
    for branch in cancelled:
        for member in branch.lineage():
            if member.error is not None and _is_from_handler(member.error):
                raise member.error


def is_cancellation(error: Exception) -> bool:
    """Returns whether an exception is CancelRequested, contains it, or was raised `from` it."""
    return CancelRequested in map(type, explicit_causes(error))


def _is_from_handler(error: Exception) -> bool:
    """Returns whether a handler of the cancellation has failed, as opposed to passing it on."""
    return not is_cancellation(error) and CancelRequested in map(type, causes(error))


def _is_leftover(branch: Branch) -> bool:
    """Returns whether a branch is a member of a failed `gather`, or such a member awaits it."""
    if branch.creator is None or branch.was_created_shielded:
        return False
    if branch.has_failed_sibling and is_awaited(branch.task):
        return True
    is_needed = branch.creator.awaited is branch.task or is_gathered(branch.task)
    return is_needed and _is_leftover(branch.creator)


def _is_inside_group(branch: Branch) -> bool:
    return any(is_in_group(member.task) for member in branch.lineage())


def _cancellable(conductor: Conductor, cancelled: Container[Branch]) -> list[Branch]:
    """Returns the leftovers that have not been cancelled, and are in an unshielded wait."""
    found = []
    kinds: dict[Branch, WaitKind] = {}
    for branch in conductor.branches.values():
        if branch in cancelled or branch.has_failed or not _is_leftover(branch):
            continue
        waitable = conductor.waitable_of(branch)
        if isinstance(waitable, Until):  # Only the pause before unshielded work has this form.
            is_exposed = waitable.is_over is not None and not waitable.is_firm
        elif waitable is not None:
            is_exposed = not conductor.run.cancel.allows(waitable)
        elif branch.step or branch.shield or branch.is_handling() or not _is_waiting(branch):
            is_exposed = False
        else:  # It waits for other branches, or for something like a lock or `asyncio.sleep`.
            kinds = kinds or conductor.kinds_of_waits()
            is_exposed = kinds[branch] is not WaitKind.KNOWN
        if is_exposed:
            found.append(branch)
    return found


def _is_waiting(branch: Branch) -> bool:
    return branch.awaited is not None and not branch.awaited.done()


def _cancel(conductor: Conductor, branch: Branch) -> None:
    error = CancelRequested(f"task {conductor.run.context.id} was cancelled")
    if conductor.waitable_of(branch) is None:
        branch.interrupt(error)
    else:
        conductor.waiters.remove(branch.awaited)
        branch.awaited.set_result((None, error))
