"""Lets a busy workflow *linger*: wait briefly for a signal or a child instead of being suspended.

A suspended workflow starts a new run when it resumes, which replays all its earlier steps.
Lingering avoids that cost. The run stores its pending steps, and then long-polls the cluster for
the next result. If the poll is declined or returns nothing, the run is suspended as usual.
`docs/internals/runs.md` has all the rules.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from taskq.workflows.runs.waiting.waits import Waitable

if TYPE_CHECKING:
    from taskq.workflows.runs.run import Run

# Long enough for a caller to receive an answer and to send its next signal.
LINGER_MS = 100
# A run lingers only after it has received this many signals. Replaying fewer signals is cheap.
SIGNAL_COUNT_MIN = 10
# A run lingers for a child only after this many children have ended. The number is higher than for
# signals, because a parent competes with its children for slots.
CHILD_COUNT_MIN = 100
# After a run has lingered in vain, no run of its process lingers for a child for this long. Each
# try costs a log entry and a read, and in a worker without a free slot each try fails.
REST_SECS = 1.0


def try_to_linger(run: Run, waitables: Sequence[Waitable]) -> bool:
    """Requests a read that waits for the next result, if the run may linger.

    Returns False if the caller has to suspend the run instead.
    """
    if not _is_busy(run, waitables) or not _can_wait_in_worker(run, waitables):
        return False
    run.prepare_waits(waitables)
    if run.is_halted:
        return False
    run.send_values()
    run.exchange.linger(LINGER_MS)
    return True


def _is_busy(run: Run, waitables: Sequence[Waitable]) -> bool:
    """Returns whether a replay is costly, and the next result is likely to arrive in time."""
    # The length of the last suspension predicts how soon the next result will arrive.
    if run.reader.suspended_ms > LINGER_MS:
        return False
    return _awaits_another_signal(run, waitables) or _awaits_another_child(run, waitables)


def _awaits_another_signal(run: Run, waitables: Sequence[Waitable]) -> bool:
    """Returns whether the run has received many signals, and waits for the next one."""
    if run.mailbox.received_count < SIGNAL_COUNT_MIN:
        return False
    return any(waitable.is_listening for waitable in waitables)


def _awaits_another_child(run: Run, waitables: Sequence[Waitable]) -> bool:
    """Returns whether many children have ended, and lingering for the next one is worth a try."""
    if run.reader.counts.ended < CHILD_COUNT_MIN:
        return False
    # A run without a new step waits for a child of an earlier run, which may take any time.
    if not run.exchange.has_progress:
        return False
    if run.host.clock() - run.host.lingered_in_vain_at < REST_SECS:
        return False
    # A wait for several children costs only one replay for all of them.
    return sum(waitable.open_children(run) for waitable in waitables) == 1


def _can_wait_in_worker(run: Run, waitables: Sequence[Waitable]) -> bool:
    """Returns whether nothing requires a real suspension."""
    # `cancel.number` is set once the workflow is cancelled, and `undos.ending` is set once its
    # compensation is due.
    if not run.reader.may_linger or run.cancel.number or run.undos.ending is not None:
        return False
    # Failed attempts and the delays before retries reach the cluster only with a suspension.
    if run.steps.failures:
        return False
    return not any(waitable.due_wall_ms or waitable.pause_ms for waitable in waitables)
