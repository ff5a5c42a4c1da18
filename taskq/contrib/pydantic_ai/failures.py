"""Decides which Pydantic AI errors are retried, and preserves their classes across workflow steps.

An agent's model requests and tool calls run as steps, and a failed step stores its error only as
text. But fallback models and hooks depend on the exception's class. `failure_of` therefore adds an
exception note with the class and its attributes as JSON. `rebuild_error` recreates the exception
from that note.
"""

import json
import re
from typing import Any

from pydantic_ai import exceptions
from pydantic_ai.durable_exec import is_non_retryable, model_error_retry_after

from taskq.functions.rules import Retry, Rules
from taskq.primitives.lazy_imports import lookup
from taskq.text.step_text import step_origin
from taskq.typed.codec import JSON
from taskq.workflows.runs.errors import StepFailed, leaves
from taskq.workflows.runs.run import Run
from taskq.workflows.runs.steps.attempts import StepOptions

# Hooks raise these exceptions to direct the agent, so the step must not be retried.
_CONTROL_FLOW = (exceptions.ModelRetry, exceptions.RetryModelRequest, exceptions.ToolFailed)
# The exceptions whose class is preserved.
_PRESERVED = (exceptions.AgentRunError, exceptions.UserError, *_CONTROL_FLOW)
# After these errors, the model provider would reject the same request again.
_REJECTED = (exceptions.ModelRequestRejectedError, exceptions.ModelQuotaExceededError)
# These errors may be temporary, regardless of their HTTP status.
_TRANSIENT = (
    exceptions.ModelRateLimitError,
    exceptions.ModelUnavailableError,
    exceptions.ModelServerError,
    exceptions.ModelConnectionError,
)
# The 4xx statuses that may be temporary: request timeout, conflict, failed dependency, too early,
# too many requests, and closed connection.
_TRANSIENT_STATUSES = frozenset({408, 409, 424, 425, 429, 499})
_NOTE_PREFIX = "Pydantic AI: "
_NOTE = re.compile(rf"^{_NOTE_PREFIX}(\{{.*\}})$", re.MULTILINE)
# String attributes are truncated to this many characters. The stored text of an error has a size
# limit, and the note must fit within it.
_TEXT_SIZE_MAX = 500
_RETRY_AFTER_SECS_MAX = 3600


def would_repeat(error: BaseException, rules: Rules) -> bool:
    """Returns whether a retry would fail with the same error.

    If the program lists the error's class in `retry_on`, the provider's status and hints are
    ignored. Only errors that Pydantic AI declares non-retryable are then considered permanent.
    """
    if isinstance(error, BaseExceptionGroup) and rules.deciding(error) is not error:
        repeats = [would_repeat(member, rules) for member in error.exceptions]
        # The members of a fallback are alternatives, so a retry helps if any model may recover.
        is_fallback = isinstance(error, exceptions.FallbackExceptionGroup)
        return all(repeats) if is_fallback else any(repeats)
    if isinstance(error, rules.retry_on or ()):
        return bool(is_non_retryable(error))
    if is_non_retryable(error):
        return True
    if not isinstance(error, exceptions.ModelAPIError):
        return False
    if (should_retry := getattr(error, "provider_retry_hint", None)) is not None:
        return not should_retry
    if error.retry_after is not None:
        return False
    if isinstance(error, _REJECTED):
        return True
    status = getattr(error, "status_code", 0)
    is_client_error = 400 <= status < 500
    is_transient = status in _TRANSIENT_STATUSES or isinstance(error, _TRANSIENT)
    return is_client_error and not is_transient


def failure_of(run: Run, error: Exception, options: StepOptions) -> Exception:
    """Returns the exception that a step should raise after its function raised `error`.

    A permanent error is marked as final, so that the workflow does not retry it. If the provider
    asked for a delay, the error is wrapped in a `Retry` with that delay.
    """
    # Error texts are stored unencrypted, so an encrypted workflow also hides the response body.
    secrets = ("headers", "body") if run.codec.encryption else ("headers",)
    note = _note(error, secrets)
    rules = options.rules_within(run.definition.rules)
    members = list(leaves(error))  # the error itself, or the members of an exception group
    directs_agent = any(isinstance(member, _CONTROL_FLOW) for member in members)
    if directs_agent or would_repeat(error, rules):
        for member in members:
            run.final(member)
    delay = _requested_delay_secs(error)
    if delay > 0 and run.will_retry(error) and not rules.requested_retry(error):
        cause = error
        # With `counts=True`, the delayed attempt uses up a retry like any other.
        error = Retry(str(cause), after=delay, counts=True)
        error.__cause__ = cause
    if note and note not in getattr(error, "__notes__", ()):
        error.add_note(note)
    return error


def _requested_delay_secs(error: BaseException) -> float:
    """Returns the longest delay for which a provider has asked, or 0."""
    is_fallback = isinstance(error, exceptions.FallbackExceptionGroup)
    if isinstance(error, BaseExceptionGroup) and not is_fallback:
        return max(map(_requested_delay_secs, error.exceptions))
    return model_error_retry_after(error, maximum=_RETRY_AFTER_SECS_MAX) or 0


def _note(error: Exception, secrets: tuple[str, ...]) -> str:
    """Returns the note from which `error` can be recreated, or "" if that is not possible.

    The attributes named in `secrets` are recorded as None. As a side effect, the error's long
    string attributes are truncated.
    """
    if not isinstance(error, _PRESERVED):
        return ""
    attributes: dict[str, Any] = {}
    for name, value in list(vars(error).items()):
        if isinstance(value, str) and len(value) > _TEXT_SIZE_MAX:
            value = f"{value[:_TEXT_SIZE_MAX]}..."
            setattr(error, name, value)
        if name.startswith("_"):
            continue
        is_json = not JSON.flaw(value, "")  # `flaw` describes what cannot be encoded, if anything
        # The factor 2 leaves space for quotes, escapes and multi-byte characters.
        fits = is_json and len(JSON.encode(value)) <= 2 * _TEXT_SIZE_MAX
        if fits:
            attributes[name] = None if name in secrets else value
        elif name in ("message", "body", "headers"):
            attributes[name] = None  # the error can be recreated without these three
        else:
            return ""
    attributes.pop("message", None)  # the error's text already contains the message
    # For a subclass that Pydantic AI does not export, record the nearest exported base class.
    error_class = next(base for base in type(error).__mro__ if _class_named(base.__name__))
    encoded = json.dumps({"class": error_class.__name__, **attributes}, ensure_ascii=False)
    return f"\n{_NOTE_PREFIX}{encoded}"


def _class_named(name: object) -> type[Exception] | None:
    """Returns Pydantic AI's public exception class with this name, if it is a preserved class."""
    if not isinstance(name, str) or name.startswith("_"):
        return None
    candidate = lookup(vars(exceptions), name)
    if isinstance(candidate, type) and issubclass(candidate, _PRESERVED):
        return candidate
    return None


def rebuild_error(run: Run, failed: StepFailed) -> Exception:
    """Recreates the original exception of a step that has failed permanently.

    Only the stored text is used, so the agent sees the same exception whenever the workflow is
    replayed. Returns `failed` itself if it has no usable note.
    """
    note = _NOTE.search("\n".join(getattr(failed, "__notes__", ())))
    try:
        attributes = json.loads(note[1]) if note else {}
    except ValueError:  # the note was truncated
        return failed
    error_class = _class_named(attributes.pop("class", None))
    if error_class is None:
        return failed
    if "status_code" in attributes and not issubclass(error_class, exceptions.ModelHTTPError):
        # The original error was both an `error_class` and a `ModelHTTPError`. Create a dummy error
        # of that kind to obtain the combined class.
        category: Any = error_class
        error_class = type(
            exceptions.ModelHTTPError.for_category(category, status_code=0, model_name="")
        )
    # Skip `__init__`, whose parameters differ from the stored attributes.
    error: Exception = Exception.__new__(error_class)
    # The stored text may end with the response body, which is not part of the message.
    body = attributes.get("body")
    message = failed.text.removesuffix(f", body:\n{body}")
    error.args = (message,)
    vars(error).update(attributes, message=message)
    error.add_note(step_origin(failed.name))
    error.__cause__ = failed
    return run.final(error, (failed.name,))
