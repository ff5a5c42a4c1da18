"""What a declaration of a queue or exchange asks for, and a warning for each part that has no
effect here."""

from __future__ import annotations

import logging
import re
from collections.abc import Mapping
from functools import partial
from typing import Any, NamedTuple

from celery import current_app

from taskq import warning
from taskq.limits import DURATION_MS_MAX, PRIORITY_MAX

# On RabbitMQ a TTL of 0 delivers a message only if a consumer waits. A claim needs some time.
_SHORTEST_TTL_MS = 1_000
_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
# The name of each field in a declaration.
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
_INSTEAD = {
    "x-max-length": _NO_LIMIT,
    "x-max-length-bytes": _NO_LIMIT,
    "x-overflow": _NO_LIMIT,
    "x-single-active-consumer": "all consumers get messages",
    "x-queue-type": "every queue is replicated, and an acknowledged message is removed",
}

# Every connection declares its queues again, and some are declared for every message.
warn_once = partial(warning.warn_once, logging.getLogger("taskq.celery"))


class Properties(NamedTuple):
    """The properties of a queue that have an effect."""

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
        """Whether the queue ends by itself."""
        return self.auto_delete or self.exclusive or self.expires_ms is not None

    def differences(self, other: Properties) -> list[str]:
        """The properties that differ, by their names in a declaration."""
        return [
            _NAMES[name] for name, a, b in zip(self._fields, self, other, strict=True) if a != b
        ]


def read_queue(queue: str, given: Mapping[str, Any]) -> Properties:
    """Reads the arguments of kombu's `queue_declare`. Raises ValueError naming an invalid one."""
    what, rest = f"queue {queue!r}", dict(given.get("arguments") or {})
    properties = Properties(
        auto_delete=bool(given.get("auto_delete")),
        exclusive=bool(given.get("exclusive")),
        expires_ms=_number(what, rest, "x-expires", 1, DURATION_MS_MAX),
        ttl_ms=_number(what, rest, "x-message-ttl", 0, DURATION_MS_MAX),
        dead_letter_exchange=_text(what, rest, "x-dead-letter-exchange"),
        dead_letter_routing_key=_text(what, rest, "x-dead-letter-routing-key"),
        max_priority=_number(what, rest, "x-max-priority", 0, PRIORITY_MAX),
    )
    if properties.dead_letter_exchange is None and properties.dead_letter_routing_key is not None:
        warn_ignored(what, "x-dead-letter-routing-key", "it needs x-dead-letter-exchange")
    if properties.ttl_ms == 0:
        warn_once(f"{what}: x-message-ttl 0 is taken as {_SHORTEST_TTL_MS} ms")
        properties = properties._replace(ttl_ms=_SHORTEST_TTL_MS)
    if rest.get("x-queue-type") in ("classic", "quorum"):
        del rest["x-queue-type"]
    warn_arguments(what, rest)
    if is_mailbox(queue):
        if given.get("durable"):
            warn_ignored(what, "durable=True", "remote control reaches only running workers")
    elif not given.get("durable", True) and not properties.is_temporary:
        warn_ignored(what, "durable=False", "the queue and its messages survive a restart")
    return properties


def read_exchange(exchange: str, given: Mapping[str, Any]) -> str | None:
    """Reads the arguments of kombu's `exchange_declare`. Returns the alternate exchange."""
    what, rest = f"exchange {exchange!r}", dict(given.get("arguments") or {})
    alternate = _text(what, rest, "alternate-exchange")
    warn_arguments(what, rest)
    if not given.get("durable", True) and not is_mailbox(exchange):
        warn_ignored(what, "durable=False", "its bindings survive a restart")
    if given.get("auto_delete"):
        warn_ignored(what, "auto_delete=True", "it stays when its last binding is gone")
    return alternate


def is_mailbox(name: str) -> bool:
    """Whether a queue or exchange is for the commands or replies of remote control."""
    return name.endswith(".pidbox")


def only_listens(queue: str, properties: Properties) -> bool:
    """Whether a queue is for remote control or events. It reads streams, and has no record."""
    if is_mailbox(queue):
        return True
    if not (properties.auto_delete or properties.exclusive):
        return False
    return queue.startswith(("celeryev.", f"{current_app.conf.event_queue_prefix}."))


def is_broadcast(queue: str, properties: Properties) -> bool:
    """Whether a queue is the one that `kombu.common.Broadcast` makes for a single consumer."""
    _, dot, last = queue.rpartition(".")
    return properties == Properties(auto_delete=True) and bool(dot and _UUID.fullmatch(last))


def is_for_results(queue: str, properties: Properties) -> bool:
    """Whether a queue is the one in which a caller gets results from the backend `rpc://`."""
    return properties.auto_delete and bool(_UUID.fullmatch(queue))


def warn_arguments(what: str, arguments: Mapping[str, Any] | None) -> None:
    """Warns that none of these arguments has an effect."""
    for name, value in (arguments or {}).items():
        warn_ignored(what, f"{name}={value!r}", _INSTEAD.get(name, "it is not supported"))


def warn_ignored(what: str, setting: str, instead: str) -> None:
    """Warns that a setting has no effect."""
    warn_once(f"{what}: {setting} has no effect on taskq: {instead}")


def _number(what: str, arguments: dict[str, Any], name: str, least: int, most: int) -> int | None:
    value = arguments.pop(name, None)
    if value is None:
        return None
    if isinstance(value, bool) or not isinstance(value, (int, float)) or not least <= value <= most:
        raise ValueError(f"{what}: {name} must be a number from {least} to {most}, not {value!r}")
    return int(value)


def _text(what: str, arguments: dict[str, Any], name: str) -> str | None:
    value = arguments.pop(name, None)
    if value is None or isinstance(value, str):
        return value
    raise ValueError(f"{what}: {name} must be a string, not {value!r}")
