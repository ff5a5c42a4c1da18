"""Prevents a workflow from logging the same lines again when it is replayed.

Each call of a workflow's function is a run. A resumed workflow starts a new run from the beginning,
using the stored results of its earlier steps. This replay repeats the function's logging calls.

Apps can add handlers at any time, and `logging` has no filter that applies to all loggers. So a
record factory adds a filter to each logger that workflow code uses.
"""

import contextvars
import logging
import sys
import traceback
from collections.abc import Callable
from functools import partial

from taskq.client.runtime.current_run import current_workflow
from taskq.functions.context import outputs_of
from taskq.workflows.runs.run import Run, running_workflow


def filter_replays() -> None:
    """Turns the filter on for this process. Call it after the app has configured logging."""
    factory = logging.getLogRecordFactory()
    if not isinstance(factory, _RecordFactory):
        logging.setLogRecordFactory(_RecordFactory(factory))


class _RecordFactory:
    """Wraps the app's record factory."""

    def __init__(self, wrapped: Callable[..., logging.LogRecord]) -> None:
        self._wrapped = wrapped

    def __call__(self, *args: object, **kwargs: object) -> logging.LogRecord:
        record = self._wrapped(*args, **kwargs)
        if running_workflow() is not None:
            logger = _filtered_logger(record)
            if logger:
                logger.addFilter(_passes)
        return record


def _filtered_logger(record: logging.LogRecord) -> logging.Logger | None:
    """Returns a record's logger, or None if that logger must not be filtered.

    Records from taskq and `warnings` are never filtered, because the replay itself may cause them.
    """
    name = record.name
    if not name or name == "py.warnings" or name.partition(".")[0] == "taskq":
        return None
    if name == logging.root.name:
        return logging.root
    # Avoid `getLogger`. Its lock could stay held if the task is interrupted during the call.
    logger = logging.Logger.manager.loggerDict.get(name)
    return logger if isinstance(logger, logging.Logger) else None


def _passes(record: logging.LogRecord) -> bool:
    """Returns whether a record should be handled now.

    A record that appears to be a repeat is withheld. If the replay encounters a new error before
    its next step, the withheld record is logged after all.
    """
    run = running_workflow()
    # A direct run is an ordinary function call without a cluster, and is never replayed. In a
    # concluded run, the function has ended, so the record comes from background work.
    if run is None or run.is_direct or run.is_concluded:
        return True
    # `outputs_of` must be called even if the record passes. It makes the run store how far the
    # function has come, so that later replays can recognize repeated lines.
    (output,) = outputs_of(run.context)
    logger = _filtered_logger(record)
    if logger is None or not run.is_repeating:
        return True
    if _may_be_new_error(run, record):
        output.release(run.step_count)  # logs the records withheld since the last step
        return True
    if record.args:  # format now, because the arguments may change while the record is withheld
        try:
            record.msg = record.getMessage()
        except Exception:  # noqa: BLE001 - the handlers report a bad format
            return True
        record.args = ()
    context = contextvars.copy_context()
    output.withhold(partial(context.run, _handle_withheld, logger, record), run.step_count)
    return False


def _may_be_new_error(run: Run, record: logging.LogRecord) -> bool:
    """Returns whether a record reports an error that earlier runs may not have logged."""
    if record.levelno < logging.ERROR:
        return False
    # The stored failure of a step is raised again in every replay, so it is not new.
    is_stored_failure = bool(run.final_errors.failed_steps(sys.exception()))
    return not is_stored_failure


def _handle_withheld(logger: logging.Logger, record: logging.LogRecord) -> None:
    """Handles a record, beginning with the filters that have not seen it yet."""
    # Leave the workflow's context. Otherwise, the handler that stores task logs would withhold the
    # record again.
    current_workflow.set(None)
    remaining = logging.Filterer()
    try:
        own_index = logger.filters.index(_passes)
        remaining.filters = logger.filters[own_index + 1 :]
        result: object = remaining.filter(record)
        if isinstance(result, logging.LogRecord):  # filters can replace records
            record = result
        if result:
            logger.callHandlers(record)
    except Exception:  # noqa: BLE001 - a broken handler must not replace the run's outcome
        traceback.print_exc()
