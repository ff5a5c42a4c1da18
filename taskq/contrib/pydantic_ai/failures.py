"""Errors of Pydantic AI keep their class through a step, because fallbacks and hooks go by it.

A step stores its error as text. A note in that text has the class and its attributes as JSON.
"""

from __future__ import annotations

import json
import re
from typing import Any

from pydantic_ai import exceptions
from pydantic_ai.durable_exec import is_non_retryable, model_error_retry_after

from taskq.functions.rules import Exceptions, Retry
from taskq.text.step_text import step_origin
from taskq.typed.codec import JSON
from taskq.workflows.runs.attempts import StepOptions
from taskq.workflows.runs.errors import StepFailed, leaves
from taskq.workflows.runs.run import Run

# The hooks of capabilities answer with these.
_ANSWERS = (exceptions.ModelRetry, exceptions.RetryModelRequest, exceptions.ToolFailed)
_KEPT = (exceptions.AgentRunError, exceptions.UserError, *_ANSWERS)
_REJECTED = (exceptions.ModelRequestRejectedError, exceptions.ModelQuotaExceededError)
# These may pass, whatever their status says.
_PASSING = (
    exceptions.ModelRateLimitError,
    exceptions.ModelUnavailableError,
    exceptions.ModelServerError,
    exceptions.ModelConnectionError,
)
# A time-out, a conflict, a failed dependency, too early, too many requests, a closed connection.
_PASSING_STATUSES = frozenset({408, 409, 424, 425, 429, 499})
_MARK = "Pydantic AI: "
_NOTE = re.compile(rf"^{_MARK}(\{{.*\}})$", re.MULTILINE)
# Characters. The note must stay in the part of a long error that is stored.
_TEXT_SIZE_MAX = 500
_RETRY_AFTER_SECS_MAX = 3600


def would_repeat(error: BaseException, retry_on: Exceptions | None) -> bool:
    """Whether a retry would come to the same error. A program that names an error of its provider
    in `retry_on` knows better."""
    if isinstance(error, retry_on or ()):
        return bool(is_non_retryable(error))
    if isinstance(error, BaseExceptionGroup):
        return all(would_repeat(one, None) for one in error.exceptions)
    if is_non_retryable(error):
        return True
    if not isinstance(error, exceptions.ModelAPIError):
        return False
    if (hint := getattr(error, "provider_retry_hint", None)) is not None:
        return not hint
    if error.retry_after is not None:
        return False
    if isinstance(error, _REJECTED):
        return True
    status = getattr(error, "status_code", 0)
    return (
        400 <= status < 500 and status not in _PASSING_STATUSES and not isinstance(error, _PASSING)
    )


def failure_of(run: Run, error: Exception, options: StepOptions) -> Exception:
    """What a step raises whose function has raised `error`."""
    note = _note(error, ("headers", "body") if run.codec.encryption else ("headers",))
    retry_on = run.definition.rules.retry_on if options.retry_on is None else options.retry_on
    if would_repeat(error, retry_on) or isinstance(error, _ANSWERS):
        for leaf in leaves(error):
            run.final(leaf)
    secs = model_error_retry_after(error, maximum=_RETRY_AFTER_SECS_MAX) or 0
    if secs > 0 and run.will_retry(error) and not isinstance(error, Retry):
        cause, error = error, Retry(str(error), after=secs, counts=True)
        error.__cause__ = cause
    if note and note not in getattr(error, "__notes__", ()):
        error.add_note(note)
    return error


def _note(error: Exception, secrets: tuple[str, ...]) -> str:
    """Also shortens the texts of the error. The attributes `secrets` come back as None."""
    if not isinstance(error, _KEPT):
        return ""
    found: dict[str, Any] = {}
    for name, value in list(vars(error).items()):
        if isinstance(value, str) and len(value) > _TEXT_SIZE_MAX:
            setattr(error, name, value := f"{value[:_TEXT_SIZE_MAX]}...")
        if name.startswith("_"):
            continue
        fits = not JSON.flaw(value, "") and len(JSON.encode(value)) <= 2 * _TEXT_SIZE_MAX
        if not fits and name not in ("message", "body", "headers"):
            return ""
        found[name] = value if fits and name not in secrets else None
    found.pop("message", None)  # it is stored anyway
    kind = next(one for one in type(error).__mro__ if _class_named(one.__name__))
    return f"\n{_MARK}{json.dumps({'class': kind.__name__, **found}, ensure_ascii=False)}"


def _class_named(name: object) -> type[Exception] | None:
    kind = vars(exceptions).get(name) if isinstance(name, str) and name[:1] != "_" else None
    return kind if isinstance(kind, type) and issubclass(kind, _KEPT) else None


def rebuilt(run: Run, failed: StepFailed) -> Exception:
    """The error that the agent gets from a step that has failed for good, alike in every run."""
    note = _NOTE.search("\n".join(getattr(failed, "__notes__", ())))
    try:
        attributes = json.loads(note[1]) if note else {}
    except ValueError:  # it was cut
        return failed
    kind = _class_named(attributes.pop("class", None))
    if kind is None:
        return failed
    if "status_code" in attributes and not issubclass(kind, exceptions.ModelHTTPError):
        category: Any = kind
        kind = type(exceptions.ModelHTTPError.for_category(category, status_code=0, model_name=""))
    error: Exception = Exception.__new__(kind)  # its constructor takes other arguments
    body = attributes.get("body")
    error.args = (failed.text.removesuffix(f", body:\n{body}"),)
    vars(error).update(attributes, message=error.args[0])
    error.add_note(step_origin(failed.name))
    error.__cause__ = failed
    return run.final(error, (failed.name,))
