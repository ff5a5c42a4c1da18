"""The queues that a connection has declared, and which of them only listen to a stream."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from taskq.contrib.celery.exchanges import Binding, Exchanges
from taskq.contrib.celery.listener import Listener
from taskq.contrib.celery.location import Location, wait_for

_ENDS_WITH_UUID = re.compile(r"\.[0-9a-f-]{36}$")


class Declared(NamedTuple):
    """`temporary`: the queue ends with its consumer, or when it is not used. `ttl_ms`: of its
    messages."""

    temporary: bool = False
    ttl_ms: int | None = None
    # No other connection reads it, and it need not outlast this one.
    private: bool = False


class Declarations:
    """See the module. `queues` and `listeners` are by kombu's names of queues."""

    def __init__(self, location: Location, exchanges: Exchanges, wake: Callable[[], None]) -> None:
        self.queues: dict[str, Declared] = {}
        self.listeners: dict[str, dict[Binding, Listener]] = {}
        self._bindings: dict[str, set[Binding]] = {}
        self._location = location
        self._exchanges = exchanges
        self._wake = wake

    def bind(self, queue: str, exchange: str, kind: str, routing_key: str) -> None:
        """From now on the queue gets these messages of the exchange."""
        binding = self._binding(queue, exchange, kind, routing_key)
        if binding in self.listeners.get(queue, ()):
            return
        if not binding.queue:
            version = wait_for(self._exchanges.bind_temporary(queue, binding))
            listener = Listener(self._location, binding.stream, version, self._wake)
            self.listeners.setdefault(queue, {})[binding] = listener
        elif self.queues.get(queue, Declared()).temporary:
            wait_for(self._exchanges.bind_temporary(queue, binding))
        else:
            wait_for(self._exchanges.bind(binding))
        self._bindings.setdefault(queue, set()).add(binding)

    def unbind(self, queue: str, exchange: str, kind: str, routing_key: str) -> None:
        """The reverse of `bind`, also if another connection has bound the queue."""
        self._unbind(queue, self._binding(queue, exchange, kind, routing_key))

    def forget(self, queue: str) -> None:
        """Ends the bindings that this connection has made for a queue."""
        for binding in self._bindings.pop(queue, ()):
            self._unbind(queue, binding)
        self.queues.pop(queue, None)
        self.listeners.pop(queue, None)

    def _unbind(self, queue: str, binding: Binding) -> None:
        if listener := self.listeners.get(queue, {}).pop(binding, None):
            listener.pause()
        wait_for(self._exchanges.unbind(queue, binding))

    def _binding(self, queue: str, exchange: str, kind: str, routing_key: str) -> Binding:
        declared = self.queues.get(queue, Declared())
        # A queue of a direct exchange may get messages by its name, too. Mailboxes do not.
        listens = declared.private and (kind != "direct" or is_mailbox(queue))
        return Binding(
            exchange=exchange,
            kind=kind,
            routing_key="" if kind == "fanout" else routing_key,
            queue="" if listens else queue,
            ttl_ms=declared.ttl_ms,
        )


def is_mailbox(queue: str) -> bool:
    """Whether a queue is for the commands or replies of remote control."""
    return queue.endswith(".pidbox")


def declaration_of(queue: str, given: Mapping[str, Any]) -> Declared:
    """What the arguments of kombu's `queue_declare` say."""
    arguments = given.get("arguments") or {}
    exclusive, auto_delete = given.get("exclusive"), given.get("auto_delete")
    # `kombu.common.Broadcast` gives each consumer a queue whose name ends with a new UUID.
    own = not given.get("durable") or _ENDS_WITH_UUID.search(queue)
    return Declared(
        temporary=bool(exclusive or auto_delete or arguments.get("x-expires")),
        ttl_ms=arguments.get("x-message-ttl"),
        private=bool(exclusive or (auto_delete and own) or is_mailbox(queue)),
    )
