"""Parses the arguments of AMQP queue and exchange declarations, for the Celery transport.

A warning is logged for each argument that has no effect on taskq. The module also recognizes the
special queues that Celery uses for remote control, events, broadcasts and results.
"""

import logging
import re
from collections.abc import Mapping
from functools import partial
from typing import Any, NamedTuple

from celery import current_app

from taskq import warning
from taskq.limits import DURATION_MS_MAX, PRIORITY_MAX

# Replaces a declared TTL of 0. With a TTL of 0, RabbitMQ still delivers a message to a consumer
# that is already waiting. On taskq, that consumer needs some time to fetch the message.
_SHORTEST_TTL_MS = 1_000
_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
# Maps each field of `Properties` to its name in a declaration.
_NAMES = {
    "auto_delete": "auto_delete",
    "exclusive": "exclusive",
    "expires_ms": "x-expires",
    "ttl_ms": "x-message-ttl",
    "dead_letter_exchange": "x-dead-letter-exchange",
    "dead_letter_routing_key": "x-dead-letter-routing-key",
    "max_priority": "x-max-priority",
}
_NO_LIMIT = "set a cap with `taskq queues create NAME --max-waiting COUNT`"
# The explanations that are added to the warnings about unsupported arguments.
_EXPLANATIONS = {
    "x-max-length": _NO_LIMIT,
    "x-max-length-bytes": _NO_LIMIT,
    "x-overflow": _NO_LIMIT,
    "x-single-active-consumer": "all consumers get messages",
    "x-queue-type": "every queue is replicated, and an acknowledged message is removed",
}

# Warnings are logged only once, because declarations are repeated for every connection, and
# sometimes for every message.
warn_once = partial(warning.warn_once, logging.getLogger("taskq.celery"))


class Properties(NamedTuple):
    """The AMQP queue properties that the transport supports."""

    auto_delete: bool = False
    exclusive: bool = False
    expires_ms: int | None = None
    ttl_ms: int | None = None
    # An empty name is the default exchange.
    dead_letter_exchange: str | None = None
    dead_letter_routing_key: str | None = None
    max_priority: int | None = None

    @property
    def is_temporary(self) -> bool:
        """Whether the queue is deleted automatically."""
        return self.auto_delete or self.exclusive or self.expires_ms is not None

    def differences(self, other: Properties) -> list[str]:
        """Returns the AMQP names of the properties that have a different value in `other`."""
        return [
            _NAMES[name]
            for name, value, other_value in zip(self._fields, self, other, strict=True)
            if value != other_value
        ]


def read_queue(queue: str, declaration: Mapping[str, Any]) -> Properties:
    """Parses the arguments of kombu's `queue_declare`. Raises `ValueError` if one is invalid."""
    subject = f"queue {queue!r}"
    arguments = dict(declaration.get("arguments") or {})
    properties = Properties(
        auto_delete=bool(declaration.get("auto_delete")),
        exclusive=bool(declaration.get("exclusive")),
        expires_ms=_pop_number(subject, arguments, "x-expires", 1, DURATION_MS_MAX),
        ttl_ms=_pop_number(subject, arguments, "x-message-ttl", 0, DURATION_MS_MAX),
        dead_letter_exchange=_pop_text(subject, arguments, "x-dead-letter-exchange"),
        dead_letter_routing_key=_pop_text(subject, arguments, "x-dead-letter-routing-key"),
        max_priority=_pop_number(subject, arguments, "x-max-priority", 0, PRIORITY_MAX),
    )
    if properties.dead_letter_exchange is None and properties.dead_letter_routing_key is not None:
        warn_ignored(subject, "x-dead-letter-routing-key", "it needs x-dead-letter-exchange")
    if properties.ttl_ms == 0:
        warn_once(f"{subject}: x-message-ttl 0 is taken as {_SHORTEST_TTL_MS} ms")
        properties = properties._replace(ttl_ms=_SHORTEST_TTL_MS)
    if arguments.get("x-queue-type") in ("classic", "quorum"):
        del arguments["x-queue-type"]  # these two types need no warning
    warn_arguments(subject, arguments)  # only the unsupported arguments are left
    if is_mailbox(queue):
        if declaration.get("durable"):
            warn_ignored(subject, "durable=True", "remote control reaches only running workers")
    elif not declaration.get("durable", True) and not properties.is_temporary:
        warn_ignored(subject, "durable=False", "the queue and its messages survive a restart")
    return properties


def read_exchange(exchange: str, declaration: Mapping[str, Any]) -> str | None:
    """Reads the arguments of kombu's `exchange_declare`. Returns the alternate exchange."""
    subject = f"exchange {exchange!r}"
    arguments = dict(declaration.get("arguments") or {})
    alternate = _pop_text(subject, arguments, "alternate-exchange")
    warn_arguments(subject, arguments)
    if not declaration.get("durable", True) and not is_mailbox(exchange):
        warn_ignored(subject, "durable=False", "its bindings survive a restart")
    if declaration.get("auto_delete"):
        warn_ignored(subject, "auto_delete=True", "it stays when its last binding is gone")
    return alternate


def is_mailbox(name: str) -> bool:
    """Returns whether a queue or exchange carries Celery's remote control commands or replies."""
    return name.endswith(".pidbox")


def only_listens(queue: str, properties: Properties) -> bool:
    """Returns whether a queue is for remote control or events.

    The cluster stores nothing for such a queue. Its consumer reads shared streams of messages
    instead (see `streams.py`).
    """
    if is_mailbox(queue):
        return True
    if not (properties.auto_delete or properties.exclusive):
        return False
    return queue.startswith(("celeryev.", f"{current_app.conf.event_queue_prefix}."))


def is_broadcast(queue: str, properties: Properties) -> bool:
    """Returns whether `kombu.common.Broadcast` created this queue for a single consumer."""
    # Such a queue is named "<name>.<UUID>", and `auto_delete` is its only property.
    _, dot, suffix = queue.rpartition(".")
    return properties == Properties(auto_delete=True) and bool(dot and _UUID.fullmatch(suffix))


def is_for_results(queue: str, properties: Properties) -> bool:
    """Returns whether this is a caller's reply queue for the result backend `rpc://`."""
    return properties.auto_delete and bool(_UUID.fullmatch(queue))


def warn_arguments(subject: str, arguments: Mapping[str, Any] | None) -> None:
    """Warns that none of these arguments has an effect."""
    for name, value in (arguments or {}).items():
        warn_ignored(subject, f"{name}={value!r}", _EXPLANATIONS.get(name, "it is not supported"))


def warn_ignored(subject: str, setting: str, explanation: str) -> None:
    """Warns that a setting has no effect."""
    warn_once(f"{subject}: {setting} has no effect on taskq: {explanation}")


def _pop_number(
    subject: str, arguments: dict[str, Any], name: str, minimum: int, maximum: int
) -> int | None:
    """Removes a numeric argument from `arguments`, validates it and returns it."""
    value = arguments.pop(name, None)
    if value is None:
        return None
    is_number = isinstance(value, (int, float)) and not isinstance(value, bool)
    if not is_number or not minimum <= value <= maximum:
        raise ValueError(
            f"{subject}: {name} must be a number from {minimum} to {maximum}, not {value!r}"
        )
    return int(value)


def _pop_text(subject: str, arguments: dict[str, Any], name: str) -> str | None:
    """Removes a string argument from `arguments`, validates it and returns it."""
    value = arguments.pop(name, None)
    if value is None or isinstance(value, str):
        return value
    raise ValueError(f"{subject}: {name} must be a string, not {value!r}")
