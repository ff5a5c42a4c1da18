"""Holds workers' claims on the leader until tasks are ready for them.

If a task is ready, the claim is proposed. Otherwise it is parked in memory, where it costs no log
entry.

- Each queue's parked claims are proposed in order of arrival, when tasks become ready or are about
  to be submitted.
- If another claim takes the task first, the proposed claim is parked again, at the front.
- A parked claim also ends when its wait expires, its connection closes, the leader changes, or its
  worker deregisters or is stopped.

A worker numbers its claims. A retry has the same number, and must receive the same tasks.

Claims that do not wait pass through this module, too, because every claim must reserve memory for
its answer.
"""

from collections import Counter, OrderedDict
from functools import partial
from typing import Any

from cluster.server.requests.replica import ReplicaPort
from cluster.server.requests.requester import Requester, Tag
from cluster.server.waiting.gathering import Gathering
from cluster.server.waiting.large_answers import LargeAnswers
from cluster.server.waiting.limit_turns import LimitTurns
from cluster.server.waiting.wait_clock import WaitClock, Waiter
from cluster.sinks import CallbackSink
from taskq.commands import SubmitTask, SubmitTasks
from taskq.errors import STOPPING, ErrorCode, Refusal, refuse
from taskq.limits import FRAME_SIZE_MAX, KIB
from taskq.machine.machine import Applied
from taskq.machine.rules.claim import Granted, why_no_claim
from taskq.results import Claimed

# Size of an answer without the payloads.
ANSWER_SIZE = 64 * KIB
# The delay that refusals recommend to the worker before a retry.
RETRY_AFTER_MS = 1_000


class ParkedClaims:
    """Parks and proposes claims. The result of each proposed claim arrives at `deliver`."""

    def __init__(self, replica: ReplicaPort, clock: WaitClock) -> None:
        self._replica = replica
        self._clock = clock
        # The parked claims of each queue, in the order in which they are served.
        self._queues: dict[str, OrderedDict[Waiter, None]] = {}
        # The parked claims by (worker id, claim number), for finding retries.
        self._numbers: dict[tuple[bytes, int], Waiter] = {}
        # The parked claims of each worker.
        self._workers: dict[bytes, dict[Waiter, None]] = {}
        # The number of deregistrations in progress for each worker.
        self._leaving: Counter[bytes] = Counter()
        # The number of tasks that proposed claims ask for from each queue.
        self._expected: dict[str, int] = {}
        # The queues in which a claim has just finished, and may have left tasks for others.
        self._recheck: set[str] = set()
        # The claims that found no task in the current log entry, and will be parked again.
        self._unsuccessful: list[Waiter] = []
        # Decides which queue is served next when a rate or concurrency limit has capacity.
        self._turns = LimitTurns(self._room_of, self._wake, self._queues)
        # Briefly delays claims during a burst of submits, so that each claim takes several tasks.
        self.gathering = Gathering(clock.loop, self._wake)
        self.large_answers = LargeAnswers(clock.loop, replica, self._answer)
        self.count = 0  # the number of parked claims
        replica.on_packing(self.anticipate)

    def claim(self, session: Requester, tag: Tag) -> None:
        """Proposes a new claim, or parks it if it asks to wait and no task is ready."""
        arrival, request = tag
        command = request.command
        refusal = why_no_claim(command)
        if refusal is not None:
            session.deliver(tag, refusal)
            return
        machine = self._replica.machine
        machine.note_claim(command.worker_id, command.queues)
        wait_ms = command.wait_ms
        if request.deadline_ms:
            wait_ms = min(wait_ms, request.deadline_ms)
        settings = machine.settings
        waiter = Waiter(session, tag, arrival + wait_ms / 1000, self._expire)
        waiter.want = min(command.max_tasks, settings.max_batch_claim)
        is_retry = machine.has_claim(command.worker_id, command.claim_number)
        if is_retry and session.sessions.memory.is_fully_reserved():
            # A claim can be retried any number of times, and each answer needs memory again.
            text = "the node's client buffers are full: retry the claim later"
            self._answer(waiter, refuse(ErrorCode.TOO_MANY_REQUESTS, text, RETRY_AFTER_MS))
            return
        may_linger = any(self.gathering.may_delay(queue, waiter.want) for queue in command.queues)
        if is_retry or wait_ms == 0 or machine.refuses_claims_of(command.worker_id):
            # The state machine can answer now, whether or not a task is ready.
            self._propose(waiter, queue="", may_linger=may_linger)
            return
        for queue in command.queues:
            count = self._unclaimed_count(queue)
            if count > 0 and not self.gathering.holds(queue, waiter.want, count):
                self._propose(waiter, queue, may_linger=may_linger)
                return
        if self._clock.full:
            text = "too many requests are waiting on this node"
            self._answer(waiter, refuse(ErrorCode.TOO_MANY_REQUESTS, text, RETRY_AFTER_MS))
            return
        self._park(waiter, front=False)

    def _unclaimed_count(self, queue: str) -> int:
        """Returns the number of ready tasks minus the number that proposed claims ask for."""
        return self._replica.machine.ready_count(queue) - self._expected.get(queue, 0)

    def _propose(
        self, waiter: Waiter, queue: str, coming_size: int = 0, *, may_linger: bool = False
    ) -> None:
        """Reserves memory for a claim's answer, and adds the claim to the log.

        - `queue`: the queue that is expected to supply the tasks, or "" if there is none.
        - `coming_size`: an upper bound for the bytes of tasks that are not in the queue yet, but
          whose submits precede the claim in the log.
        - `may_linger`: whether the claim may wait briefly to share the next command's entry.
        """
        waiter.queue = queue
        if queue:
            self._expected[queue] = self._expected.get(queue, 0) + waiter.want
            self.gathering.claimed(queue)
        machine = self._replica.machine
        command = waiter.tag.request.command
        # Estimate the largest possible answer. For a retry, assume the largest frame. For a new
        # claim, the size of the waiting and the coming tasks gives a tighter bound.
        size = FRAME_SIZE_MAX
        if not machine.has_claim(command.worker_id, command.claim_number):
            size = min(size, machine.claim_size_max(waiter.want) + coming_size + ANSWER_SIZE)
        waiter.reserve = min(size, waiter.want * machine.settings.payload_size_max)
        waiter.session.account.reserve(waiter.reserve)
        self.register_again(command.worker_id)  # in case the worker was removed as dead
        if may_linger:
            self._replica.propose_with_next(command, self, waiter)
        else:
            self._replica.propose(command, self, waiter)

    def deliver(self, waiter: Waiter, value: Any) -> None:
        """Receives the result of a proposed claim, and answers it or lets it wait again."""
        waiter.session.account.reserve(-waiter.reserve)
        if waiter.queue:
            self._recheck.add(waiter.queue)
            remaining = self._expected[waiter.queue] - waiter.want
            if remaining:
                self._expected[waiter.queue] = remaining
            else:
                del self._expected[waiter.queue]
        if type(value) is Refusal:
            self._refused(waiter, value)
            return
        command = waiter.tag.request.command
        # Record which queues the worker polls. `claim` has tried this already, but `note_claim`
        # ignores a worker that the state machine does not know yet.
        self._replica.machine.note_claim(command.worker_id, command.queues)
        if type(value) is Granted:  # the payloads are large, and have not been read yet
            self.large_answers.add(waiter, value)
            self._propose_retry(waiter)
        elif value.tasks:
            self._answer(waiter, value)
            self._propose_retry(waiter)
        elif self._may_wait(waiter):
            self._unsuccessful.append(waiter)
        else:
            self._answer(waiter, value)

    def _refused(self, waiter: Waiter, refusal: Refusal) -> None:
        """Handles the refusal of a proposed claim.

        A claim that may have reached the log is retried at the next leader, which recognizes it by
        its number. If another node forwarded the claim, that node does the retry.
        """
        session = waiter.session
        if refusal.unknown and not session.remote and session.wants(waiter.tag):
            self._clock.remove(waiter)
            session.sessions.forward_again(session, waiter.tag)
        else:
            self._answer(waiter, refusal)

    def _may_wait(self, waiter: Waiter) -> bool:
        """Returns whether a claim that found no task may be parked again."""
        command = waiter.tag.request.command
        if command.wait_ms == 0 or not waiter.session.wants(waiter.tag):
            return False
        if command.worker_id in self._leaving or self._is_refused(waiter):
            return False
        if waiter.deadline <= self._clock.loop.time():
            return False
        # `has_claim` is true if this claim number has already got tasks, or is outdated. The claim
        # can then never get new tasks.
        return not self._replica.machine.has_claim(command.worker_id, command.claim_number)

    def _is_refused(self, waiter: Waiter) -> bool:
        return self._replica.machine.refuses_claims_of(_worker(waiter))

    def _propose_retry(self, granted: Waiter) -> None:
        """Proposes the parked retry of a claim that has just been granted tasks, if there is one.

        The retry gets the same tasks, because the worker may never receive the first answer.
        """
        if not self._numbers:
            return
        retry = self._numbers.get(_worker_and_number(granted))
        if retry is not None:
            self._unpark(retry)
            self._propose(retry, queue="")

    # --- waking -----------------------------------------------------------------------------------

    def submitted(self, session: Requester, command: SubmitTask) -> None:
        """Reports a single submit to `Gathering`, before the submit is proposed."""
        self.gathering.submitted(session, _queue_filled_by(command))

    def anticipate(self, commands: list[Any]) -> None:
        """Proposes a parked claim for each queue that `commands` are about to submit to.

        The submit and the claim share one write to the log, so the task starts sooner. A claim that
        finds no task is parked again.
        """
        if not self.count:
            return
        for queue in dict.fromkeys(map(_queue_filled_by, commands)):
            claims = self._queues.get(queue)
            if claims is None:
                continue
            waiter = next(iter(claims))
            count = max(self._unclaimed_count(queue), 0) + 1  # including the new task
            if waiter.session.is_full() or self.gathering.holds(queue, waiter.want, count):
                continue
            self._unpark(waiter)
            self._propose(waiter, queue, coming_size=FRAME_SIZE_MAX)

    def applied(self, applied: Applied) -> None:
        """After a log entry, parks its unsuccessful claims, and serves queues with ready tasks."""
        self.gathering.applied()
        if self._unsuccessful:
            unsuccessful = self._unsuccessful
            self._unsuccessful = []
            for waiter in reversed(unsuccessful):  # keeps their order, as each goes to the front
                if not waiter.session.wants(waiter.tag):
                    self._answer(waiter, None)
                else:
                    self._park(waiter, front=True)
        if not self.count:
            self._recheck.clear()
            self._turns.clear()
            return
        # First serve the queues that wait for a rate or concurrency limit. Otherwise a queue whose
        # finished task has freed capacity would take that capacity again, ahead of the others.
        self._turns.applied(applied.opened)
        recheck = self._recheck
        self._recheck = set()
        for queue in applied.readied:
            self._wake(queue)
        for queue in recheck - applied.readied:
            self._wake(queue)

    def _room_of(self, limit: str) -> int:
        return self._replica.machine.room_of(limit)

    def _wake(self, queue: str) -> int:
        """Proposes a queue's parked claims while it has tasks. Returns the number proposed."""
        count = 0
        while queue in self._queues:
            waiter = next(iter(self._queues[queue]))
            task_count = self._unclaimed_count(queue)
            if task_count <= 0 or self.gathering.holds(queue, waiter.want, task_count):
                break
            self._unpark(waiter)
            if waiter.session.is_full():
                # This worker is not reading its answers, so leave the task to other workers.
                self._answer(waiter, self._empty_reply(waiter))
            else:
                self._propose(waiter, queue)
                count += 1
        return count

    # --- parking ----------------------------------------------------------------------------------

    def _park(self, waiter: Waiter, *, front: bool) -> None:
        waiter.parked = True
        self.count += 1
        for queue in waiter.tag.request.command.queues:
            claims = self._queues.get(queue)
            if claims is None:
                claims = OrderedDict()
                self._queues[queue] = claims
            claims[waiter] = None
            if front:
                claims.move_to_end(waiter, last=False)
        self._numbers[_worker_and_number(waiter)] = waiter
        self._workers.setdefault(_worker(waiter), {})[waiter] = None
        waiter.session.parked.add(waiter)
        if not waiter.timed:  # the clock already tracks a claim that was parked before
            self._clock.add(waiter)

    def _unpark(self, waiter: Waiter) -> None:
        waiter.parked = False
        self.count -= 1
        for queue in waiter.tag.request.command.queues:
            claims = self._queues.get(queue)
            if claims is not None:  # a claim may name a queue twice
                claims.pop(waiter, None)
                if not claims:
                    del self._queues[queue]
        key = _worker_and_number(waiter)
        if self._numbers.get(key) is waiter:
            del self._numbers[key]
        worker_claims = self._workers[_worker(waiter)]
        del worker_claims[waiter]
        if not worker_claims:
            del self._workers[_worker(waiter)]
        waiter.session.parked.discard(waiter)

    # --- workers that come back or leave ----------------------------------------------------------

    def register_again(self, worker_id: bytes) -> None:
        """Restores a worker that was removed as dead, before its claim or heartbeat is proposed.

        Otherwise the worker would lose its name and get the default heartbeat interval, which could
        delay the detection of its next failure. Every node keeps the registrations of dead workers,
        so a new leader can restore them, too. A worker that an operator had stopped stays stopped.
        """
        for command in self._replica.machine.recall_worker(worker_id):
            # The result can be ignored. If the registration is refused because there are too many
            # workers, the claim that follows is refused, too.
            self._replica.propose(command, CallbackSink(lambda _: None), None)

    def deregister(self, session: Requester, tag: Tag) -> None:
        """Answers a worker's parked claims without tasks, and proposes its `DeregisterWorker`.

        A claim that stayed parked could later register the departed worker again, and lease a task
        to it. For the same reason, the worker's proposed claims are not parked again. The
        deregistration itself releases the worker's tasks.
        """
        command = tag.request.command
        self._leaving[command.worker_id] += 1
        for waiter in list(self._workers.get(command.worker_id, ())):
            self._unpark(waiter)
            self._answer(waiter, self._empty_reply(waiter))
        self._replica.propose(
            command, CallbackSink(partial(self._deregistered, session, tag)), None
        )

    def _deregistered(self, session: Requester, tag: Tag, value: Any) -> None:
        """Receives the result of a deregistration, and passes it to the client."""
        worker_id = tag.request.command.worker_id
        self._leaving[worker_id] -= 1
        if not self._leaving[worker_id]:
            del self._leaving[worker_id]
        session.deliver(tag, value)

    def stop_worker(self, session: Requester, tag: Tag) -> None:
        """Proposes an operator's `StopWorker`, and afterwards refuses the worker's parked claims.

        The refusal tells an idle worker immediately that it should stop.
        """
        sink = CallbackSink(partial(self._stopped, session, tag))
        self._replica.propose(tag.request.command, sink, None)

    def _stopped(self, session: Requester, tag: Tag, value: Any) -> None:
        if type(value) is not Refusal:
            for waiter in list(self._workers.get(tag.request.command.worker_id, ())):
                self._unpark(waiter)
                self._answer(waiter, STOPPING)
        session.deliver(tag, value)

    # --- answers ----------------------------------------------------------------------------------

    def _answer(self, waiter: Waiter, value: Any) -> None:
        self._clock.remove(waiter)
        waiter.session.deliver(waiter.tag, value)

    def _empty_reply(self, waiter: Waiter) -> Claimed:
        return Claimed([], waiter.want)

    def _expire(self, waiter: Waiter) -> None:
        """Answers a parked claim whose wait has expired.

        If the claim is currently proposed instead of parked, `deliver` will answer it.
        """
        if waiter.parked:
            self._unpark(waiter)
            self._answer(waiter, self._empty_reply(waiter))

    def drop(self, waiter: Waiter) -> None:
        """Ends a parked claim whose client is no longer waiting."""
        self._unpark(waiter)
        self._answer(waiter, None)

    def refuse_all(self, refusal: Refusal) -> None:
        """Refuses all claims that are parked, about to be parked, or waiting for a large answer."""
        self.large_answers.refuse_all(refusal)
        unsuccessful = self._unsuccessful
        self._unsuccessful = []
        for waiter in unsuccessful:
            self._answer(waiter, refusal)
        for claims in list(self._queues.values()):
            for waiter in list(claims):
                if waiter.parked:
                    self._unpark(waiter)
                    self._answer(waiter, refusal)
        self.gathering.end()


def _queue_filled_by(command: Any) -> str:
    """Returns the queue in which a command will probably make a task ready, or "" if none."""
    if type(command) is SubmitTasks and command.tasks:
        command = SubmitTask(*command.tasks[0])  # a batch is judged by its first task
    if type(command) is SubmitTask and not command.delay_ms and command.run_at_wall_ms is None:
        return command.queue
    return ""


def _worker(waiter: Waiter) -> bytes:
    worker_id: bytes = waiter.tag.request.command.worker_id
    return worker_id


def _worker_and_number(waiter: Waiter) -> tuple[bytes, int]:
    command = waiter.tag.request.command
    return command.worker_id, command.claim_number
