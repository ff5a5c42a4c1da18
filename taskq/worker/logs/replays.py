"""Keeps a workflow's replay from logging the same lines again.

Apps add handlers anywhere and at any time, and `logging` has no filter that applies to all loggers.
So a record factory adds a filter to each logger that workflow code uses.
"""

from __future__ import annotations

import contextvars
import logging
import sys
import traceback
from collections.abc import Callable
from functools import partial
from typing import Any

from taskq.client.runtime.current_run import current_workflow
from taskq.functions.context import outputs_of
from taskq.workflows.runs.run import Run, RunPhase, running_workflow


def filter_replays() -> None:
    """Turns the filter on for this process. Call it after the app has configured logging."""
    factory = logging.getLogRecordFactory()
    if not isinstance(factory, _RecordFactory):
        logging.setLogRecordFactory(_RecordFactory(factory))


class _RecordFactory:
    """Wraps the app's record factory."""

    def __init__(self, wrapped: Callable[..., logging.LogRecord]) -> None:
        self._wrapped = wrapped

    def __call__(self, *args: Any, **kwargs: Any) -> logging.LogRecord:
        record = self._wrapped(*args, **kwargs)
        if running_workflow() is not None and (logger := _filtered_logger(record)):
            logger.addFilter(_passes)
        return record


def _filtered_logger(record: logging.LogRecord) -> logging.Logger | None:
    """Returns the logger of a record, or None if its records always pass. Those of taskq and of
    `warnings` do, because a replay may be what causes them."""
    name = record.name
    if not name or name == "py.warnings" or name.partition(".")[0] == "taskq":
        return None
    if name == logging.root.name:
        return logging.root
    # `getLogger` takes a lock, which RunStopped could leave held.
    logger = logging.Logger.manager.loggerDict.get(name)
    return logger if isinstance(logger, logging.Logger) else None


def _passes(record: logging.LogRecord) -> bool:
    """Whether a record is handled now. One that seems repeated is withheld, and is handled later
    if the replay meets a new error before its next step."""
    run = running_workflow()
    # A background task or thread may outlive the run whose context it has inherited.
    if run is None or run.is_direct or run.phase is RunPhase.CONCLUDED:
        return True
    # A run that has an output stores how far it has come, which its replays need.
    (output,) = outputs_of(run.context)
    logger = _filtered_logger(record)
    if logger is None or not run.is_repeating:
        return True
    if _may_be_new_error(run, record):
        output.release(run.step_count)
        return True
    if record.args:  # they may change before the record is handled
        try:
            record.msg = record.getMessage()
        except Exception:  # noqa: BLE001 - the handlers report a bad format
            return True
        record.args = ()
    context = contextvars.copy_context()
    output.withhold(partial(context.run, _handle_withheld, logger, record), run.step_count)
    return False


def _may_be_new_error(run: Run, record: logging.LogRecord) -> bool:
    """Whether a record reports an error other than the stored failure of a step or child."""
    return record.levelno >= logging.ERROR and not run.failed_steps(sys.exception())


def _handle_withheld(logger: logging.Logger, record: logging.LogRecord) -> None:
    """Handles a record, beginning with the filters that have not seen it yet."""
    current_workflow.set(None)  # or the handler of kept logs would withhold it again
    remaining = logging.Filterer()
    try:
        remaining.filters = logger.filters[logger.filters.index(_passes) + 1 :]
        result: object = remaining.filter(record)  # a record from Python 3.12 on
        if result:
            logger.callHandlers(result if isinstance(result, logging.LogRecord) else record)
    except Exception:  # noqa: BLE001 - a broken handler must not replace the run's outcome
        traceback.print_exc()
