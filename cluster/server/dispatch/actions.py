"""Carries out an `ActOnTasks` on the leader: proposes its entries, each after the one before."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from cluster.server.requests.replica import ReplicaPort
from cluster.server.requests.requester import Requester, Tag
from taskq.errors import ErrorCode, Refusal
from taskq.machine.selection import Selection
from taskq.messages.actions import Acted, Action, ActOnIds


class Acting:
    """One request. `ask(question, scope)` reads the state. `cannot_read(command, error)` returns
    the refusal for a read that raised."""

    def __init__(
        self,
        replica: ReplicaPort,
        session: Requester,
        tag: Tag,
        ask: Callable[[Any, Any], Any],
        cannot_read: Callable[[Any, Exception], Refusal],
    ) -> None:
        self._replica = replica
        self._session = session
        self._tag = tag
        self._cannot_read = cannot_read
        scope = tag.request.scope
        self._selection = Selection(tag.request.command, lambda one: ask(one, scope), scope)

    def go_on(self) -> None:
        """Proposes the next entry, or answers."""
        replica, command = self._replica, self._tag.request.command
        step: ActOnIds | Acted | Refusal
        try:
            step = self._selection.step(replica.machine)
        except Exception as error:  # noqa: BLE001  # handed on
            step = self._cannot_read(command, error)
        if not isinstance(step, ActOnIds):
            self._answer(step)
        elif command.action == Action.REDRIVE and (refusal := replica.growth_refused()):
            self._answer(refusal)
        else:
            replica.propose(step, self, None)

    def deliver(self, _: None, value: Acted | Refusal) -> None:
        """Takes the result of an entry."""
        if isinstance(value, Refusal):
            self._answer(value)
        else:
            self._selection.add(value)
            self.go_on()

    def _answer(self, value: Acted | Refusal) -> None:
        if isinstance(value, Refusal) and self._selection.has_acted:
            value = Refusal(ErrorCode.UNAVAILABLE.value, value.message, 0, True)
        self._session.deliver(self._tag, value)
