"""The option `keep_logs`: what a run logs is also kept with its task."""

from __future__ import annotations

import logging
import time
from typing import TYPE_CHECKING, cast

from taskq.client.current_run import current_run, current_workflow
from taskq.functions.output import is_repeated
from taskq.primitives.exact import exact

if TYPE_CHECKING:
    from taskq.functions.context import TaskContext


def kept_level(keep_logs: object) -> int:
    """The lowest level that is kept; 0 for none. Raises ValueError."""
    given = exact(keep_logs)
    if isinstance(given, bool):
        return int(given)
    level = logging.getLevelNamesMapping().get(given.upper()) if type(given) is str else given
    if type(level) is not int or level < 0:
        raise ValueError(
            f'keep_logs: must be True, False or a level such as "WARNING", not {keep_logs!r}'
        )
    return max(level, 1)


class _Lines(logging.Formatter):
    """A record with its time in UTC, and its traceback below."""

    converter = staticmethod(time.gmtime)
    default_time_format = "%Y-%m-%dT%H:%M:%S"
    default_msec_format = "%s.%03dZ"


class _ToTask(logging.Handler):
    """Hands each record to the run in whose context it was made."""

    def handle(self, record: logging.LogRecord) -> bool:
        """Takes no lock, which RunStopped could leave held."""
        run = cast("TaskContext | None", current_run.get(None))
        if run is None or not 0 < run._log_level <= record.levelno:
            return False
        # Our event loops serve all runs, in whichever context they were last woken.
        if record.name in ("taskq.worker", "taskq.client"):
            return False
        try:
            text = self.format(record)
        except Exception:  # noqa: BLE001 - as other handlers: a bad record breaks no task
            self.handleError(record)
            return True
        outputs, workflow = run._outputs(), current_workflow.get(None)
        for output in outputs:
            if workflow is not None and is_repeated():
                output.withhold(text, len(workflow.steps.used))
                if record.levelno >= logging.ERROR:
                    output.release(len(workflow.steps.used))
            else:
                output.log(text, len(outputs))
        return True


_HANDLER = _ToTask()
_HANDLER.setFormatter(_Lines("%(asctime)s %(levelname)s %(name)s: %(message)s"))


def keep_log(run: TaskContext, level: int) -> None:
    """Keeps the records of a run that begins. The app may have replaced the handlers since the
    last one."""
    run._log_level = level
    root = logging.getLogger()
    if _HANDLER not in root.handlers:
        if not root.handlers and logging.lastResort is not None:
            root.addHandler(logging.lastResort)  # Python uses it only while there is no handler
        root.addHandler(_HANDLER)
