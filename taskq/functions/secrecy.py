"""Keeps a task's hidden or encrypted values out of the errors and reports of its runs.

Error texts are stored in the clear, and are shown to everybody who may see the task. They also
reach logs, traces and webhooks.
"""

from collections.abc import Mapping

from taskq.functions.hooks import sentry
from taskq.functions.rules import Rules
from taskq.limits import HIDE_ARGS_HEADER
from taskq.typed.shape import is_secret


def has_secrets(rules: Rules, headers: Mapping[str, str]) -> bool:
    """Returns whether a task, or else its function, hides or encrypts the arguments."""
    return (
        rules.encryption is not None
        or HIDE_ARGS_HEADER in headers
        or "hide_args" in rules.safeguards
    )


def keep_secrets() -> None:
    """Omits values from taskq's errors and from Sentry's events, for the rest of the current run.

    Call it in the run's own context, and inside `sentry.own_scope`.
    """
    if not is_secret.get():
        is_secret.set(True)
        sentry.hide_variables()
