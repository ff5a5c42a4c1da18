"""Provides the answers that depend on the node, and not only on the replicated state.

`ClusterQuestions` handles requests about the cluster's status, leader, members and upgrades.
`with_node_facts` adds facts such as the current leader to the state machine's answers.
"""

import asyncio
from typing import Any

from cluster.server.requests.replica import ReplicaPort
from cluster.server.requests.requester import Handler, Requester, Tag
from cluster.sinks import CallbackSink
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.reads.activity import aged
from taskq.machine.reads.retention import kept_since_wall_ms
from taskq.results import (
    Cause,
    Explained,
    QueuePage,
    Stats,
    TaskDetails,
    Transferred,
    Upgraded,
    WaitCode,
)

# How long a leadership transfer waits for a new leader after this node has stepped down.
SUCCESSOR_SECS = 5.0
RETRY_AFTER_MS = 200


class ClusterQuestions:
    """Handles requests about the cluster. `forward` forwards a request to the leader."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, replica: ReplicaPort, forward: Handler
    ) -> None:
        self._loop = loop
        self._replica = replica
        self._forward = forward
        # The transfer requests that wait for a new leader, each with its timeout.
        self._waiting: dict[tuple[Requester, Tag], asyncio.TimerHandle] = {}
        replica.on_leader(self._leader_changed)

    def status(self, session: Requester, tag: Tag) -> None:
        """Handles `GetCluster`. The leader answers, unless the request accepts a stale answer."""
        if tag.request.command.stale or self._replica.is_leader():
            session.answer(tag, self._replica.cluster_status())
        else:
            self._forward(session, tag)

    def transfer(self, session: Requester, tag: Tag) -> None:
        """Handles `TransferLeadership`. The answer is sent once the new leader is known."""
        target = tag.request.command.target
        if not self._replica.is_leader():
            self._forward(session, tag)
        elif target == self._replica.node_id:
            session.answer(tag, self._transfer_reply())
        else:
            # The replica passes the result to `self.deliver`, together with `(session, tag)`.
            self._replica.transfer(target, self, (session, tag))

    def change_members(self, session: Requester, tag: Tag) -> None:
        """Handles `AddMember` and `RemoveMember` by starting the change or reporting progress."""
        if self._replica.is_leader():
            session.answer(tag, self._replica.change_members(tag.request.command))
        else:
            self._forward(session, tag)

    def upgrade(self, session: Requester, tag: Tag) -> None:
        """Handles `UpgradeCluster`, which enables new features by raising the feature level."""

        def answer(value: Any) -> None:
            if type(value) is Refusal:
                session.answer(tag, value)
            else:
                session.answer(tag, Upgraded(*value))

        if self._replica.is_leader():
            self._replica.level.raise_to(tag.request.command.level, CallbackSink(answer), None)
        else:
            self._forward(session, tag)

    def deliver(self, tag: tuple[Requester, Tag], value: Any) -> None:
        """Receives the result of a leadership transfer.

        - `tag`: the session and the request's `Tag`, as `transfer` passed them to the replica.
        - `value`: None if this node has stepped down, or a refusal.
        """
        session, request_tag = tag
        if type(value) is Refusal:
            session.answer(request_tag, value)
        elif self._replica.leader not in ("", self._replica.node_id):  # a new leader is known
            session.answer(request_tag, self._transfer_reply())
        else:
            self._waiting[tag] = self._loop.call_later(SUCCESSOR_SECS, self._expire, tag)

    def _leader_changed(self, leader: str) -> None:
        if leader and self._waiting:
            waiting = self._waiting
            self._waiting = {}
            for (session, request_tag), timer in waiting.items():
                timer.cancel()
                session.answer(request_tag, self._transfer_reply())

    def _expire(self, waiter: tuple[Requester, Tag]) -> None:
        del self._waiting[waiter]
        text = f"{self._replica.node_id} is no longer the leader, and there is no new leader yet"
        session, request_tag = waiter
        session.answer(request_tag, refuse(ErrorCode.UNAVAILABLE, text, RETRY_AFTER_MS))

    def stop(self) -> None:
        """Cancels all timers."""
        for timer in self._waiting.values():
            timer.cancel()

    def _transfer_reply(self) -> Transferred:
        """Returns the reply to a transfer, which names the current leader."""
        return Transferred(self._replica.leader, self._replica.term)


def with_node_facts(replica: ReplicaPort, answer: Any) -> Any:
    """Completes an answer of the state machine with facts that only the node knows."""
    answer_class = type(answer)
    if answer_class is Stats:
        return answer._replace(
            node_id=replica.node_id,
            leader=replica.leader,
            term=replica.term,
            applied_index=replica.applied_index,
            kept_since_wall_ms=kept_since_wall_ms(replica.machine.state),
        )
    if answer_class is QueuePage:
        # The waiting times were measured at the last log entry, so add the time since then.
        return aged(answer, replica.wall_ms() - replica.machine.wall_ms)
    if answer_class in (Explained, TaskDetails):
        causes = [with_node_cause(replica, cause) for cause in answer.causes]
        return answer._replace(causes=causes, wall_ms=replica.wall_ms())
    return answer


def with_node_cause(replica: ReplicaPort, cause: Cause) -> Cause:
    """Corrects the reason why a task is waiting, if there is no leader or the disk is full."""
    if cause.code in (WaitCode.NONE, WaitCode.RUNNING):
        return cause
    if not replica.leader:
        return cause._replace(code=WaitCode.NO_LEADER.value)
    # A full disk does not keep workers from claiming tasks, but their large results are refused,
    # which keeps them busy. So the disk is named as the cause only if all workers are busy.
    lacks_free_worker = cause.code == WaitCode.QUEUED and cause.busy == cause.workers
    if lacks_free_worker and replica.is_leader() and replica.growth_refused() is not None:
        return cause._replace(code=WaitCode.DISK_FULL.value)
    return cause
