"""Coordinates tasks with Django's database transactions.

The backend uses `submit_after_commit` to submit a task only when all open transactions have
committed. Consecutive submits of a commit are sent together, before its next other callback.

The worker uses `open_blocks` and `roll_back_to` to clean up transactions that a task left open.
"""

import functools
from collections import Counter
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from django.db import connections
from django.db.transaction import TransactionManagementError

from taskq.contrib.django.submits import Submit, is_refusal, submit_all

if TYPE_CHECKING:
    from django.db.backends.base.base import BaseDatabaseWrapper

# The attribute that is true for the `on_commit` callback of a submit.
_IS_SUBMIT = "taskq_is_submit"


@dataclass
class _Commit:
    """The state of a commit whose callbacks are running."""

    unsent: list[Submit] = field(default_factory=list)
    refusals: list[Exception] = field(default_factory=list)


# It is None outside `_run_commit_hooks`.
_commit: ContextVar[_Commit | None] = ContextVar("taskq_commit", default=None)


def submit_now(submit: Submit) -> None:
    """Submits and announces a task. Raises the errors of both."""
    submit_all([submit], on_refusal=_raise)


def _raise(error: Exception) -> None:
    raise error


def submit_after_commit(submit: Submit) -> None:
    """Submits and announces a task at the time when `after_commit` would call an action."""

    def join_batch() -> None:
        commit = _commit.get()
        if commit is None:  # A test simulates the commit.
            submit_now(submit)
        else:
            commit.unsent.append(submit)

    if not _register(join_batch, is_submit=True):
        submit_now(submit)


def after_commit(action: Callable[[], None]) -> None:
    """Calls `action` once, after the open transactions of all databases have committed.

    If no transaction is open, `action` is called immediately. If any transaction is rolled back,
    `action` is never called.

    Django skips a commit's remaining callbacks after an exception. If the cluster refuses the
    submit in `action`, that error is therefore raised only after all callbacks have run.

    Tests are an exception. Django's `TestCase` keeps a transaction open in every database and never
    commits. `captureOnCommitCallbacks` simulates a commit, but in only one database. In a test,
    that single commit is therefore enough to call `action`.
    """
    if not _register(action, is_submit=False):
        action()


def _register(action: Callable[[], None], *, is_submit: bool) -> bool:
    """Arranges the call that `after_commit` describes. Returns False if no transaction is open."""
    # The `on_commit` callback of each connection that has not committed yet.
    waiting: dict[BaseDatabaseWrapper, Callable[[], None]] = {}

    def committed(connection: BaseDatabaseWrapper) -> None:
        if waiting.pop(connection, None) is None:
            return  # this callback, or `action` itself, has already run
        # Call `action` if no transaction is left to wait for, apart from those of a `TestCase`.
        if all(_is_pending_in_test(other, callback) for other, callback in waiting.items()):
            waiting.clear()
            _call_postponing_refusal(action)

    for connection in connections.all(initialized_only=True):
        if connection.in_atomic_block:
            waiting[connection] = functools.partial(committed, connection)
            setattr(waiting[connection], _IS_SUBMIT, is_submit)
    if not waiting:
        return False
    # An eager `DjangoBroker` may call a callback at once, so `waiting` must be complete by now.
    for connection, callback in list(waiting.items()):
        connection.run_and_clear_commit_hooks = functools.partial(_run_commit_hooks, connection)
        connection.on_commit(callback)
    return True


def _call_postponing_refusal(action: Callable[[], None]) -> None:
    """Calls `action`, and leaves it to `_run_commit_hooks` to raise a refusal.

    The errors of an outage are raised at once, because each further submit would wait in vain.
    """
    try:
        action()
    except Exception as error:
        commit = _commit.get()
        if commit is None or not is_refusal(error):
            raise
        commit.refusals.append(error)


def _send_unsent() -> None:
    """Sends the submits that the current commit has collected so far."""
    commit = _commit.get()
    if commit is not None:
        submits = commit.unsent
        commit.unsent = []
        submit_all(submits, commit.refusals.append)


def _with_sending(hooks: list[Any]) -> list[Any]:
    """Adds `_send_unsent` to Django's list of callbacks, wherever a batch may end."""
    sending: Any = (set(), _send_unsent, False)  # (savepoints, callback, whether it is robust)
    extended = []
    for hook in hooks:
        _, callback, _ = hook
        if getattr(callback, _IS_SUBMIT, False) is not True:
            extended.append(sending)
        extended.append(hook)
    return [*extended, sending]


def _run_commit_hooks(connection: BaseDatabaseWrapper) -> None:
    """Runs a connection's `on_commit` callbacks, and then raises the first refusal, if any."""
    if connection.run_on_commit:
        connection.run_on_commit = _with_sending(connection.run_on_commit)
    commit = _Commit()
    refusals = commit.refusals
    token = _commit.set(commit)
    try:
        type(connection).run_and_clear_commit_hooks(connection)
    except BaseException as error:
        _note_refusals(error, refusals)
        raise
    finally:
        _commit.reset(token)
    if refusals:
        first, *others = refusals
        _note_refusals(first, others)
        raise first


def _note_refusals(error: BaseException, refusals: list[Exception]) -> None:
    for text, count in Counter(map(str, refusals)).items():
        error.add_note(f"{count} more of this commit's tasks could not be submitted: {text}")


def open_blocks() -> dict[BaseDatabaseWrapper, int]:
    """Returns the number of open `atomic` blocks on each of this thread's connections."""
    return {
        connection: len(connection.atomic_blocks)
        for connection in connections.all(initialized_only=True)
    }


def roll_back_to(before: dict[BaseDatabaseWrapper, int]) -> TransactionManagementError | None:
    """Rolls back the `atomic` blocks that were opened since `open_blocks` returned `before`.

    Returns an error that describes the rollback, or None if there was nothing to roll back.
    """
    error = None
    for connection, count in open_blocks().items():
        new_blocks = connection.atomic_blocks[before.get(connection, 0) : count]
        for block in reversed(new_blocks):
            error = TransactionManagementError(
                f"the task left an atomic block open on the database {connection.alias!r}, so its "
                "changes were rolled back; use `with transaction.atomic():`"
            )
            block.__exit__(type(error), error, None)
    return error


def _is_pending_in_test(connection: BaseDatabaseWrapper, callback: Callable[[], None]) -> bool:
    """Returns whether a `TestCase` holds the transaction, and `callback` is still registered.

    A rollback would have removed the callback.
    """
    in_test = any(block._from_testcase for block in connection.atomic_blocks)
    return in_test and any(callback in entry for entry in connection.run_on_commit)
