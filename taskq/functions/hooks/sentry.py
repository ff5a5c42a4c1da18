"""Reports failed tasks to Sentry, if the program has called `sentry_sdk.init`.

The process that ran the task's function sends the report, because it has the exception object. If
the SDK is initialized only in the worker's main process, Sentry instead receives the error that the
worker logs when a task fails permanently.
"""

import contextlib
import importlib
import logging
import sys
from typing import Any

from taskq.messages import sealed
from taskq.typed.shape import is_secret

_log = logging.getLogger("taskq.worker")
_NO_SCOPE = contextlib.nullcontext()


def is_active() -> bool:
    """Returns whether the SDK is initialized in this process, without importing it."""
    sdk: Any = sys.modules.get("sentry_sdk")
    if sdk is None:
        return False
    if hasattr(sdk, "get_client"):
        return bool(sdk.get_client().is_active())
    return sdk.Hub.current.client is not None  # This is the API of SDK version 1.


def own_scope() -> contextlib.AbstractContextManager[object]:
    """Returns a context manager that confines Sentry's user, tags and breadcrumbs to one task."""
    isolation_scope = getattr(sys.modules.get("sentry_sdk"), "isolation_scope", None)
    if isolation_scope is None or not is_active():
        return _NO_SCOPE
    scope: contextlib.AbstractContextManager[object] = isolation_scope()
    return scope


def hide_variables() -> None:
    """Removes local variables from all events of the scope that `own_scope` has opened."""
    get_scope = getattr(sys.modules.get("sentry_sdk"), "get_isolation_scope", None)
    if get_scope is not None and is_active():
        get_scope().add_event_processor(_without_variables)


def report(run: Any, error: BaseException) -> None:
    """Sends an exception to Sentry, tagged with details from `run`, the task's `TaskContext`."""
    try:
        if not is_active():
            return
        sdk: Any = sys.modules["sentry_sdk"]
        is_version_2 = hasattr(sdk, "new_scope")
        open_scope = sdk.new_scope if is_version_2 else sdk.push_scope
        with open_scope() as scope:
            has_encryption_key = run._state.key is not None
            if is_secret.get() or has_encryption_key or sealed.is_encrypted(run.headers):
                scope.add_event_processor(_without_variables)
            if is_version_2:
                scope.set_transaction_name(run.name)
            scope.set_tag("taskq.task", run.name)
            scope.set_tag("taskq.id", str(run.id))
            scope.set_tag("taskq.attempt", run.attempt)
            sdk.capture_exception(error)
    except Exception:  # noqa: BLE001 - a Sentry error must not change the task's outcome
        _log.warning("Could not report a failed run to Sentry.", exc_info=True)


def _without_variables(event: dict[str, Any], _hint: object) -> dict[str, Any]:
    """Removes local variables from an event, because they would reveal a task's secret data."""
    for part in ("exception", "threads"):
        for entry in event.get(part, {}).get("values", ()):
            for frame in (entry.get("stacktrace") or {}).get("frames", ()):
                frame.pop("vars", None)
    return event


def flush() -> None:
    """Sends any pending events. The SDK does this itself only when Python exits normally."""
    if is_active():
        sys.modules["sentry_sdk"].flush()


def ignore_log() -> None:
    """Stops Sentry from turning the worker's log into events, which would duplicate `report`."""
    if is_active():
        module: Any = importlib.import_module("sentry_sdk.integrations.logging")
        module.ignore_logger(_log.name)
