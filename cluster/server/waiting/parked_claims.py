"""Claims that wait for a task: no log entry and no timer while nothing is ready.

    arrives --a task is there--> proposed --tasks--> answered
       |                         ^   |
       +--none is there--> parked    +--lost the race--> parked again, at the front
                             |
                             +--wait ends, connection closes, leader changes,
                                worker deregisters or is stopped--> answered

Each queue serves claims in the order of their arrival. Claims are proposed only if there are ready
tasks for them, or submits just ahead of them. `_expected` counts the tasks that proposed claims
will take from a queue. All claims pass here, also those that do not wait, because each reserves
room for its answer in its session.
"""

from __future__ import annotations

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
RETRY_AFTER_MS = 1_000


class ParkedClaims:
    """The leader's waiting claims. It is the sink of those it proposes, with the waiter as tag."""

    def __init__(self, replica: ReplicaPort, clock: WaitClock) -> None:
        self._replica = replica
        self._clock = clock
        self._queues: dict[str, OrderedDict[Waiter, None]] = {}
        # (worker, claim number) -> the parked claim. A repeat must get the tasks of the first one.
        self._numbers: dict[tuple[bytes, int], Waiter] = {}
        self._workers: dict[bytes, dict[Waiter, None]] = {}
        # Workers -> how many of their deregistrations are on their way through the log.
        self._leaving: Counter[bytes] = Counter()
        self._expected: dict[str, int] = {}
        self._recheck: set[str] = set()
        self._losers: list[Waiter] = []
        self._turns = LimitTurns(self._room_of, self._wake, self._queues)
        self.gathering = Gathering(clock.loop, self._wake)
        self.large_answers = LargeAnswers(clock.loop, replica, self._answer)
        self.count = 0
        replica.on_packing(self.anticipate)

    def claim(self, session: Requester, tag: Tag) -> None:
        """A claim arrived. Proposes it if there is a task for it or it does not wait, else parks
        it."""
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
        known = machine.has_claim(command.worker_id, command.claim_number)
        if known and session.sessions.is_promised():
            # Tasks are leased once, but a claim can be repeated without end, on any connection.
            text = "the node's client buffers are full: retry the claim later"
            self._answer(waiter, refuse(ErrorCode.TOO_MANY_REQUESTS, text, RETRY_AFTER_MS))
            return
        if known or wait_ms == 0 or machine.refuses_claims_of(command.worker_id):
            self._propose(waiter, "")
            return
        for queue in command.queues:
            count = self._unclaimed_count(queue)
            if count > 0 and not self.gathering.holds(queue, waiter.want, count):
                self._propose(waiter, queue)
                return
        if self._clock.full:
            text = "too many requests are waiting on this node"
            self._answer(waiter, refuse(ErrorCode.TOO_MANY_REQUESTS, text, RETRY_AFTER_MS))
            return
        self._park(waiter, front=False)

    def _unclaimed_count(self, queue: str) -> int:
        """Ready tasks, less those that proposed claims ask for."""
        return self._replica.machine.ready_count(queue) - self._expected.get(queue, 0)

    def _propose(self, waiter: Waiter, queue: str, coming_size: int = 0) -> None:
        """`coming_size`: bytes of tasks that it may get and that do not wait yet, at most."""
        waiter.queue = queue
        if queue:
            self._expected[queue] = self._expected.get(queue, 0) + waiter.want
            self.gathering.claimed(queue)
        # An answer is at most a frame. Except for a repeat, it has only tasks that wait now.
        machine, command = self._replica.machine, waiter.tag.request.command
        size = FRAME_SIZE_MAX
        if not machine.has_claim(command.worker_id, command.claim_number):
            size = min(size, machine.claim_size_max(waiter.want) + coming_size + ANSWER_SIZE)
        waiter.reserve = min(size, waiter.want * machine.settings.payload_size_max)
        waiter.session.account.reserve(waiter.reserve)
        self.register_again(command.worker_id)
        self._replica.propose(command, self, waiter)

    def deliver(self, waiter: Waiter, value: Any) -> None:
        """The result of a proposed claim."""
        waiter.session.account.reserve(-waiter.reserve)
        if waiter.queue:
            self._recheck.add(waiter.queue)
            left = self._expected[waiter.queue] - waiter.want
            if left:
                self._expected[waiter.queue] = left
            else:
                del self._expected[waiter.queue]
        if type(value) is Refusal:
            self._refused(waiter, value)
            return
        command = waiter.tag.request.command
        self._replica.machine.note_claim(command.worker_id, command.queues)  # known by now
        if type(value) is Granted:
            self.large_answers.add(waiter, value)
            self._propose_repeat(waiter)
        elif value.tasks:
            self._answer(waiter, value)
            self._propose_repeat(waiter)
        elif self._may_wait(waiter):
            self._losers.append(waiter)
        else:
            self._answer(waiter, value)

    def _refused(self, waiter: Waiter, refusal: Refusal) -> None:
        """If the claim may be in the log, it goes to the next leader, which finds it by its number.
        If it came from another node, that node sends it to the next leader."""
        session = waiter.session
        if refusal.unknown and not session.remote and session.wants(waiter.tag):
            self._clock.remove(waiter)
            session.sessions.forward_again(session, waiter.tag)
        else:
            self._answer(waiter, refusal)

    def _may_wait(self, waiter: Waiter) -> bool:
        command = waiter.tag.request.command
        if command.wait_ms == 0 or not waiter.session.wants(waiter.tag):
            return False
        if command.worker_id in self._leaving or self._is_refused(waiter):
            return False
        if waiter.deadline <= self._clock.loop.time():
            return False
        # If the worker has used a higher number since, the claim is answered empty in any case.
        return not self._replica.machine.has_claim(command.worker_id, command.claim_number)

    def _is_refused(self, waiter: Waiter) -> bool:
        return self._replica.machine.refuses_claims_of(_worker(waiter))

    def _propose_repeat(self, granted: Waiter) -> None:
        """If the same claim is parked a second time, it gets the same tasks: the first answer may
        be lost."""
        if not self._numbers:
            return
        repeat = self._numbers.get(_number(granted))
        if repeat is not None:
            self._unpark(repeat)
            self._propose(repeat, "")

    # --- waking -----------------------------------------------------------------------------------

    def submitted(self, session: Requester, command: SubmitTask) -> None:
        """A single submit has arrived, and is not proposed yet."""
        self.gathering.submitted(session, _queue_filled_by(command))

    def anticipate(self, commands: list[Any]) -> None:
        """Puts the first parked claim of a queue right behind submits to it. Their task then starts
        after one write to the log instead of two. If the claim finds none, it is parked again."""
        if not self.count:
            return
        for queue in dict.fromkeys(map(_queue_filled_by, commands)):
            line = self._queues.get(queue)
            if line is not None:
                waiter = next(iter(line))
                count = max(self._unclaimed_count(queue), 0) + 1
                if not (
                    waiter.session.is_full() or self.gathering.holds(queue, waiter.want, count)
                ):
                    self._unpark(waiter)
                    self._propose(waiter, queue, FRAME_SIZE_MAX)

    def applied(self, applied: Applied) -> None:
        """An entry was applied: parks claims that found no task, wakes claims that have one now."""
        self.gathering.applied()
        if self._losers:
            losers, self._losers = self._losers, []
            for waiter in reversed(losers):
                if not waiter.session.wants(waiter.tag):
                    self._answer(waiter, None)
                else:
                    self._park(waiter, front=True)
        if not self.count:
            self._recheck.clear()
            self._turns.clear()
            return
        self._turns.applied(applied.opened)  # before the queue whose run has made room
        recheck, self._recheck = self._recheck, set()
        for queue in applied.readied:
            self._wake(queue)
        for queue in recheck - applied.readied:
            self._wake(queue)

    def _room_of(self, limit: str) -> int:
        return self._replica.machine.room_of(limit)

    def _wake(self, queue: str) -> int:
        """Proposes the claims of a queue for which there are tasks; returns how many."""
        count = 0
        while (line := self._queues.get(queue)) is not None:
            waiter, task_count = next(iter(line)), self._unclaimed_count(queue)
            if task_count <= 0 or self.gathering.holds(queue, waiter.want, task_count):
                break
            self._unpark(waiter)
            if waiter.session.is_full():
                # Its peer does not read: other workers get the task.
                self._answer(waiter, self._nothing(waiter))
            else:
                self._propose(waiter, queue)
                count += 1
        return count

    # --- parking ----------------------------------------------------------------------------------

    def _park(self, waiter: Waiter, *, front: bool) -> None:
        waiter.parked = True
        self.count += 1
        for queue in waiter.tag.request.command.queues:
            line = self._queues.get(queue)
            if line is None:
                line = self._queues[queue] = OrderedDict()
            line[waiter] = None
            if front:
                line.move_to_end(waiter, last=False)
        self._numbers[_number(waiter)] = waiter
        self._workers.setdefault(_worker(waiter), {})[waiter] = None
        waiter.session.parked.add(waiter)
        if not waiter.timed:
            self._clock.add(waiter)

    def _unpark(self, waiter: Waiter) -> None:
        waiter.parked = False
        self.count -= 1
        for queue in waiter.tag.request.command.queues:
            line = self._queues.get(queue)
            if line is not None:  # a claim may name a queue twice
                line.pop(waiter, None)
                if not line:
                    del self._queues[queue]
        number = _number(waiter)
        if self._numbers.get(number) is waiter:
            del self._numbers[number]
        of_worker = self._workers[_worker(waiter)]
        del of_worker[waiter]
        if not of_worker:
            del self._workers[_worker(waiter)]
        waiter.session.parked.discard(waiter)

    # --- workers that come back or leave ----------------------------------------------------------

    def register_again(self, worker_id: bytes) -> None:
        """Restores a worker that was removed as dead, before its claim or heartbeat is proposed.

        Otherwise it would be known without its name and with the default interval. If it died
        again, its tasks would wait for longer than it had asked for. Every node keeps the
        registrations of dead workers, so the next leader has them, too. A worker that an operator
        had stopped is stopped again.
        """
        for command in self._replica.machine.recall_worker(worker_id):
            # No answer is needed: if there is no place for the worker, its claim is refused, too.
            self._replica.propose(command, CallbackSink(lambda _: None), None)

    def deregister(self, session: Requester, tag: Tag) -> None:
        """Answers the parked claims of a worker empty, and then proposes its `DeregisterWorker`.

        A claim that was woken later would register the worker again, and lease a task to a worker
        that is gone. For the same reason, a claim that is in the log just now and finds no task is
        not parked again. The deregistration itself gives back the tasks that the worker has.
        """
        command = tag.request.command
        self._leaving[command.worker_id] += 1
        for waiter in list(self._workers.get(command.worker_id, ())):
            self._unpark(waiter)
            self._answer(waiter, self._nothing(waiter))
        self._replica.propose(command, CallbackSink(partial(self._left, session, tag)), None)

    def _left(self, session: Requester, tag: Tag, value: Any) -> None:
        worker_id = tag.request.command.worker_id
        self._leaving[worker_id] -= 1
        if not self._leaving[worker_id]:
            del self._leaving[worker_id]
        session.deliver(tag, value)

    def stop_worker(self, session: Requester, tag: Tag) -> None:
        """Proposes an operator's `StopWorker`. Once that is applied, the worker's parked claims are
        refused, so an idle worker learns of it at once."""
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

    def _nothing(self, waiter: Waiter) -> Claimed:
        return Claimed([], waiter.want)

    def _expire(self, waiter: Waiter) -> None:
        """The wait ended. If the claim is in the log now, its result is the answer."""
        if waiter.parked:
            self._unpark(waiter)
            self._answer(waiter, self._nothing(waiter))

    def drop(self, waiter: Waiter) -> None:
        """The connection of a parked claim was lost."""
        self._unpark(waiter)
        self._answer(waiter, None)

    def refuse_all(self, refusal: Refusal) -> None:
        """Refuses every parked claim, and those about to be parked again or answered."""
        self.large_answers.refuse_all(refusal)
        losers, self._losers = self._losers, []
        for waiter in losers:
            self._answer(waiter, refusal)
        for line in list(self._queues.values()):
            for waiter in list(line):
                if waiter.parked:
                    self._unpark(waiter)
                    self._answer(waiter, refusal)
        self.gathering.end()


def _queue_filled_by(command: Any) -> str:
    """The queue in which a command will probably make a task ready; empty if there is none."""
    if type(command) is SubmitTasks and command.tasks:
        command = SubmitTask(*command.tasks[0])
    if type(command) is SubmitTask and not command.delay_ms and command.run_at_wall_ms is None:
        return command.queue
    return ""


def _worker(waiter: Waiter) -> bytes:
    worker_id: bytes = waiter.tag.request.command.worker_id
    return worker_id


def _number(waiter: Waiter) -> tuple[bytes, int]:
    command = waiter.tag.request.command
    return command.worker_id, command.claim_number
