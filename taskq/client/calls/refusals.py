"""What a refusal proves, above all if an earlier attempt of the request was not answered. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple

from taskq.commands import Ack, TaskResult
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.explain import is_field_count_error
from taskq.messages.flow import Enqueue
from taskq.registry import GROWN, LATER, MESSAGE_OF, Sort
from taskq.text.refusal_text import (
    UNKNOWN_TYPE_PREFIX,
    UPGRADE_ADVICE,
    is_unknown_type,
    refused_retry_text,
)

# These refusals hold for every attempt of a request, even for one that is still on its way.
_PROVING = frozenset(
    {
        ErrorCode.INVALID_REQUEST.value,
        ErrorCode.UNSUPPORTED_VERSION.value,
        ErrorCode.UNKNOWN_MESSAGE.value,
        ErrorCode.PAYLOAD_TOO_LARGE.value,
        ErrorCode.RESULT_TOO_LARGE.value,
        ErrorCode.ALREADY_EXISTS.value,
    }
)

# Temporary refusals: nothing was done, and the same request may succeed a moment later.
_PASSING = frozenset(
    {
        ErrorCode.NO_LEADER.value,
        ErrorCode.UNAVAILABLE.value,
        ErrorCode.TOO_MANY_REQUESTS.value,
        ErrorCode.TOO_MANY_CONNECTIONS.value,
    }
)
_FULL = frozenset({ErrorCode.QUEUE_FULL.value, ErrorCode.DISK_FULL.value})

NOT_KNOWN = refuse(ErrorCode.UNKNOWN_MESSAGE, UNKNOWN_TYPE_PREFIX)
# If such a request has a long list, the node closes the connection with these words instead.
_LONG_LIST = "exceeds max_array_len(64)"


class Earlier(NamedTuple):
    """An attempt that was made before the call. `unknown`: it may have been carried out."""

    sent_at: float
    cluster_id: str
    unknown: bool


def is_passing(refusal: Refusal, *, retry_full: bool) -> bool:
    """Whether a refused request is worth another attempt."""
    return refusal.code in _PASSING or (retry_full and refusal.code in _FULL)


def doubted(refusal: Refusal, *, unknown: bool, command: Any) -> Refusal:
    """The refusal of a command, marked unknown if it does not prove that nothing was done.
    `unknown` says that an earlier attempt may have been carried out.

    NOT_FOUND proves nothing: the earlier attempt may have ended the task, and its record may be
    gone. STALE_TOKEN after a failure or a release proves nothing either: the earlier attempt may
    have been accepted, and the task claimed again since.
    """
    if refusal.code == ErrorCode.UNKNOWN_MESSAGE.value and is_unknown_type(refusal.message):
        refusal = _too_old(refusal, command, "")
    if refusal.code == ErrorCode.INVALID_REQUEST.value and type(command) in GROWN:
        name = type(command).__name__
        if is_field_count_error(refusal.message, name):
            refusal = _too_old(refusal, command, " with these options")
    if MESSAGE_OF[type(command)].sort is not Sort.COMMAND:
        return refusal._replace(unknown=False)
    # A unique key may be free by the time at which an earlier attempt arrives.
    is_key = type(command) is Enqueue and refusal.code == ErrorCode.ALREADY_EXISTS.value
    if not unknown or refusal.unknown or (refusal.code in _PROVING and not is_key):
        return refusal
    if refusal.code == ErrorCode.STALE_TOKEN.value and _completes(command):
        return refusal  # if the earlier completion had been accepted, this answer would say so
    text = refused_retry_text(refusal.message, refusal.code)
    return refusal._replace(message=text, unknown=True)


def not_known(farewell: Refusal, commands: Iterable[Any]) -> set[type]:
    """The types of unanswered commands that a node does not know, by its reason for closing the
    connection. Whichever it has met, it does not know those of the highest feature level."""
    if _LONG_LIST not in farewell.message:
        return set()
    levels = {type(one): LATER[type(one)] for one in commands if type(one) in LATER}
    return {shape for shape, level in levels.items() if level == max(levels.values())}


def _too_old(refusal: Refusal, command: Any, how: str) -> Refusal:
    """The refusal of a node that does not know a question, in words that say what to do."""
    name = MESSAGE_OF[type(command)].name
    text = f"the node runs an older version that does not support {name}{how}"
    return refusal._replace(message=f"{text}: {UPGRADE_ADVICE}")


def _completes(command: Any) -> bool:
    return type(command) is Ack or (type(command) is TaskResult and command.ok)
