"""Transfers Raft leadership to another member (Raft dissertation, 3.10).

1. The leader stops adding commands to its log. New commands (*proposals*) are held in memory.
2. Once the target has the whole log and the commands in it are answered, the leader sends
   `TimeoutNow`.
3. The target starts an election, whose higher term deposes this leader. The held proposals are
   refused, so that they can be sent to the new leader.
4. The transfer succeeds when this node hears from a new leader.

One timeout covers all steps. If this node still leads when the timeout expires, it adds the held
proposals to its log (rule A7 in `cluster/DESIGN.md`).
"""

import math
from collections.abc import Callable

import structlog

from cluster.replication.raft.fitness import Fitness, Ranking
from cluster.replication.raft.leading import Leading
from cluster.replication.raft.messages import TimeoutNow
from cluster.replication.raft.outbox import Outbox
from cluster.replication.raft.progress import Stage
from cluster.replication.raft.raft import Raft
from taskq.errors import ErrorCode, Refusal, refuse

log = structlog.get_logger(__name__)

# Called with None if the transfer succeeded, and with a `Refusal` otherwise.
Done = Callable[[Refusal | None], None]
RETRY_MS = 500
# `TimeoutNow` is repeated at this interval, because a broken connection may lose it. Duplicates are
# harmless: the target's campaign starts a new term, and messages of the old term are then ignored.
AGAIN_SECS = 0.05
# Why a member is refused as the target if another member is fitter. Each text follows its name.
_UNFIT = {
    Fitness.OUT_OF_SERVICE: "is about to stop, or its disk is failing",
    Fitness.BEHIND: "is behind; try again when it has caught up",
    Fitness.FULL: "has a full disk, and would refuse new tasks; free some space there first",
    Fitness.DAMAGED: "has damaged data; try again when that has been replaced",
}


class Transfer:
    """Hands leadership to one member at a time, and gives up after `timeout_secs`."""

    def __init__(self, raft: Raft, outbox: Outbox, ranking: Ranking, timeout_secs: float) -> None:
        self._raft = raft
        self._ranking = ranking
        self._outbox = outbox
        self._timeout_secs = timeout_secs
        self._target = ""
        self._is_offer = False  # see `begin`
        self._deadline = math.inf  # when the transfer times out
        self._sent_index = 0  # the `last_index` in the latest `TimeoutNow`
        self._repeat_at = math.inf  # when to repeat that message, or to ask for progress again
        self._deposed = False  # whether this node has lost its leadership since `begin`
        self._waiting: list[Done] = []  # empty unless a transfer is in progress

    @property
    def holding(self) -> bool:
        """Whether a transfer is in progress, so that proposals must be held back."""
        return bool(self._waiting)

    @property
    def offered_to(self) -> str:
        """The target of an offer that can still be withdrawn, or ""."""
        return self._target if self.holding and self._is_offer and not self._sent_index else ""

    def withdraw(self) -> None:
        """Ends the offer that `offered_to` names, without calling its `done`."""
        log.info("the transfer is withdrawn: its target is no longer fitter", to=self._target)
        self._waiting.clear()
        self._finish(None)

    def begin(
        self, target: str, leading: Leading, now: float, done: Done, *, is_offer: bool = False
    ) -> None:
        """Starts a transfer to `target`, or to the fittest peer if `target` is empty.

        An *offer* is a transfer that nobody has asked for. Its target takes over only once it has
        applied the whole log, and it can be withdrawn until then. A request that the current
        transfer satisfies shares its outcome.
        """
        if self.holding:
            if target in ("", self._target):
                self._waiting.append(done)
                self._is_offer = False
            else:
                text = f"leadership is already being transferred to {self._target}"
                done(refuse(ErrorCode.UNAVAILABLE, text, RETRY_MS))
            return
        target = target or next(iter(self._ranking.successors(leading, now)), "")
        obstacle = _obstacle(self._raft, leading, target)
        if obstacle is not None:
            done(obstacle)
            return
        log.info(
            "this leader is transferring leadership to another member",
            to=target,
            term=self._raft.term,
        )
        self._target = target
        self._is_offer = is_offer
        self._waiting = [done]
        self._sent_index = 0
        self._deposed = False
        self._deadline = now + self._timeout_secs

    def refusal_of_unfit(self, target: str, leading: Leading, now: float) -> Refusal | None:
        """Returns a refusal if `target` would have to hand the leadership on at once."""
        ranking = self._ranking
        fitness = ranking.reported(target)
        others = [ranking.reported(peer_id) for peer_id in ranking.successors(leading, now)]
        if fitness >= max([ranking.own(now), *others]):
            return None
        unfit = refuse(ErrorCode.WRONG_STATE, f"{target} {_UNFIT[fitness]}")
        # The report of a member that cannot be reached may be old.
        return _obstacle(self._raft, leading, target) or unfit

    def turn(self, now: float) -> None:
        """Fails the transfer if it has timed out. Call this regularly."""
        if now >= self._deadline:
            text = f"{self._target} did not take over in {self._timeout_secs:g} s"
            if self._deposed:
                text = (
                    f"there is no new leader yet, {self._timeout_secs:g} s after {self._target} was"
                    " told to take over"
                )
            self.give_up(ErrorCode.UNAVAILABLE, text)

    def tell(self, leading: Leading, now: float) -> None:
        """Sends or repeats `TimeoutNow` once the target has the whole log."""
        if not self.holding:
            return
        raft = self._raft
        if self._target not in leading.peers:
            self.give_up(ErrorCode.UNAVAILABLE, f"{self._target} is no longer a member")
            return
        last = raft.last_index
        # A leader that is not ready has accepted no commands, so it owes no answers.
        owes_answers = raft.is_leader and raft.applied_index < last
        target = leading.peers[self._target]
        if target.match < last or owes_answers:
            self._repeat_at = math.inf
        elif self._is_offer and target.applied < last:
            # Only the reply to a heartbeat tells how much the target has applied.
            if self._repeat_at == math.inf or now >= self._repeat_at:
                self._repeat_at = now + AGAIN_SECS
                leading.beat(now)
        elif self._sent_index != last or now >= self._repeat_at:
            self._sent_index = last
            self._repeat_at = now + AGAIN_SECS
            self._outbox.send(self._target, TimeoutNow(raft.term, raft.flag, last))

    def due(self) -> float:
        """Returns the loop time at which `turn` or `tell` next has work to do."""
        return min(self._deadline, self._repeat_at)

    def deposed(self) -> None:
        """Records that this node is no longer the leader."""
        self._deposed = True
        self._repeat_at = math.inf

    def led(self, leader: str) -> None:
        """Ends the transfer, if this node was deposed and now learns that `leader` was elected."""
        if not self.holding or not self._deposed:
            return
        if leader == self._raft.node_id:
            text = "no other member took over, and this node is the leader again"
            self.give_up(ErrorCode.UNAVAILABLE, text)
        else:
            self._finish(None)

    def give_up(self, code: ErrorCode, text: str) -> None:
        """Fails the current transfer, if there is one."""
        if self.holding:
            log.warning("no other member took over from this leader", to=self._target, reason=text)
            self._finish(refuse(code, text, RETRY_MS))

    def _finish(self, refusal: Refusal | None) -> None:
        waiting = self._waiting
        self._waiting = []
        self._deadline = math.inf
        self._repeat_at = math.inf
        for done in waiting:
            done(refusal)


def _obstacle(raft: Raft, leading: Leading, target: str) -> Refusal | None:
    """Returns a refusal if `target` cannot become the leader, or else None."""
    peer = leading.peers.get(target)
    if target == raft.node_id:
        return refuse(ErrorCode.WRONG_STATE, f"{target} is already the leader")
    if not target:
        text = "no other member can take over now"
        return refuse(ErrorCode.UNAVAILABLE, text, RETRY_MS)
    if peer is None or target not in raft.others:
        members = ", ".join(raft.roster.newest.members)
        return refuse(ErrorCode.NOT_FOUND, f"{target} is not a member; members are {members}")
    text = ""
    if not peer.connected:
        text = f"{target} cannot be reached"
    elif peer.loss:
        text = f"{target} lost its log and has no vote yet"
    elif peer.stage is Stage.SNAPSHOT:
        text = f"{target} is receiving a snapshot; try again when it has caught up"
    return refuse(ErrorCode.WRONG_STATE, text) if text else None
