"""Tells Sentry of failed runs, if the program has started its SDK (`sentry_sdk.init`).

The process that runs the function tells it, with the exception itself. If Sentry's SDK runs in the
worker's process only, it hears of dead letters as errors in the log.
"""

from __future__ import annotations

import contextlib
import importlib
import logging
import sys
from typing import Any

from taskq.messages import sealed

_log = logging.getLogger("taskq.worker")
_NO_SCOPE = contextlib.nullcontext()


def is_active() -> bool:
    """Whether the SDK was started in this process. Never imports it."""
    sdk: Any = sys.modules.get("sentry_sdk")
    if sdk is None:
        return False
    if hasattr(sdk, "get_client"):
        return bool(sdk.get_client().is_active())
    return sdk.Hub.current.client is not None  # before version 2


def own_scope() -> Any:
    """A context manager for a run: the user, tags and breadcrumbs that it sets end with it."""
    scope = getattr(sys.modules.get("sentry_sdk"), "isolation_scope", None)
    return scope() if scope is not None and is_active() else _NO_SCOPE


def report(run: Any, error: BaseException) -> None:
    """Sends the exception of a run. Its task's name and id are tags."""
    try:
        if not is_active():
            return
        sdk: Any = sys.modules["sentry_sdk"]
        is_new = hasattr(sdk, "new_scope")
        with sdk.new_scope() if is_new else sdk.push_scope() as scope:
            if run._state.key is not None or sealed.is_encrypted(run.headers):
                scope.add_event_processor(_without_variables)
            if is_new:
                scope.set_transaction_name(run.name)
            scope.set_tag("taskq.task", run.name)
            scope.set_tag("taskq.id", str(run.id))
            scope.set_tag("taskq.attempt", run.attempt)
            sdk.capture_exception(error)
    except Exception:  # noqa: BLE001 - the outcome of the run must not depend on it
        _log.warning("Could not report a failed run to Sentry.", exc_info=True)


def _without_variables(event: dict[str, Any], _hint: object) -> dict[str, Any]:
    """The frames of an encrypted task hold its values in the clear."""
    for part in ("exception", "threads"):
        for one in event.get(part, {}).get("values", ()):
            for frame in (one.get("stacktrace") or {}).get("frames", ()):
                frame.pop("vars", None)
    return event


def flush() -> None:
    """Sends the events that the SDK still holds, as it does itself when Python exits."""
    if is_active():
        sys.modules["sentry_sdk"].flush()


def ignore_log() -> None:
    """Keeps the worker's log lines from becoming events: each failure is reported already."""
    if is_active():
        module: Any = importlib.import_module("sentry_sdk.integrations.logging")
        module.ignore_logger(_log.name)
