"""The state machine, its time, and waiting requests: a leader without log and network.

    request --> an entry of its own --> its answer, then answers to waiting requests
    advance --> an entry at each moment when something is due

Pure: no sockets, no threads, no clock. It is not thread-safe; `Broker` has a lock.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from taskq import commands
from taskq.checks import check_schedules, check_tasks
from taskq.client.identifier import new_task_id
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.levels import LEVEL_MAX
from taskq.limits import CONTENT_SIZE_DEFAULT
from taskq.machine.live.state import CancelWanted
from taskq.machine.machine import Applied, Machine
from taskq.machine.reads.activity import aged
from taskq.machine.reads.retention import kept_since_wall_ms
from taskq.machine.records.entry import encode_entry
from taskq.machine.records.view import MemoryView
from taskq.machine.rules.claim import why_no_claim
from taskq.machine.rules.schedule import set_due
from taskq.machine.schedules.memory import Schedules
from taskq.machine.schedules.planner import Planner
from taskq.machine.selection import TaskSelection
from taskq.machine.settings import Settings
from taskq.machine.steps.memory import Workflows
from taskq.machine.store.task import BY_ELAPSED, DID_WAIT, NO_DUE
from taskq.messages.actions import ActOnIds, ActOnTasks, StopWorker
from taskq.messages.steps import StepPage
from taskq.messages.webhook_url import why_never_called
from taskq.registry import MESSAGE_OF, Sort
from taskq.results import (
    Claimed,
    ClusterStatus,
    Explained,
    History,
    HistorySeries,
    MemberRole,
    MemberView,
    QueuePage,
    TaskDetails,
    Upgraded,
)

NODE_ID = "memory"
CLUSTER_ID = "in-memory-broker"


@dataclass(eq=False)
class WaitingRequest:
    """A request that waits for its answer: until it can be fulfilled, at most until `until_ms` in
    cluster time."""

    command: Any
    answer: Callable[[Any], None]
    until_ms: int


class Engine:
    """Carries out requests as the only node of a cluster would, each in an entry of its own.

    It checks them with the functions that nodes use (`taskq/checks.py`). `on_cancel` is called for
    running tasks that should stop. Raises ValueError for an unknown setting.
    """

    def __init__(
        self,
        start_wall_ms: int,
        settings: Mapping[str, int],
        on_cancel: Callable[[CancelWanted], None],
    ) -> None:
        self.machine = Machine(MemoryView())
        self.elapsed_ms = 0
        self.entry_count = 0
        self._start_wall_ms = start_wall_ms
        self._on_cancel = on_cancel
        self._planner = Planner()
        # By arrival: first come, first served.
        self._claims: dict[WaitingRequest, None] = {}
        self._queries: dict[WaitingRequest, None] = {}
        size_max = CONTENT_SIZE_DEFAULT
        known = Settings(payload_size_max=size_max, result_size_max=size_max).as_map()
        for name in settings:
            if name not in known:
                raise ValueError(f"settings: {name!r} is not one of {', '.join(sorted(known))}")
        # Like a new cluster, it has the highest feature level, and its limits in the state.
        self._carry_out(commands.RaiseLevel(LEVEL_MAX), _nobody)
        self._carry_out(commands.Configure({**known, **settings}), _nobody)

    @property
    def wall_ms(self) -> int:
        """Unix time in milliseconds, as far as tasks are concerned."""
        return self._start_wall_ms + self.elapsed_ms

    # --- requests ---------------------------------------------------------------------------------

    def take(
        self, command: Any, timeout_ms: int, answer: Callable[[Any], None]
    ) -> WaitingRequest | None:
        """Carries out a request and calls `answer` with its reply or a `Refusal`. If the request
        has to wait, it is returned, and `answer` is called later. It waits at most `timeout_ms`;
        0: as long as the request says.
        """
        shape = type(command)
        if shape is commands.ClaimTask:
            return self._claim(command, timeout_ms, answer)
        if MESSAGE_OF[shape].may_wait:
            return self._query(command, timeout_ms, answer)
        if shape is commands.GetCluster:
            answer(self._status())
        elif shape is commands.GetHistory:
            series = [HistorySeries(name, *[[]] * 6) for name in command.queues or [""]]
            answer(History(60_000, [], series))
        elif shape is commands.BeginBackup:
            answer(refuse(ErrorCode.WRONG_STATE, "the in-memory broker cannot be backed up"))
        elif shape in (commands.ReadBackup, commands.EndBackup):
            answer(refuse(ErrorCode.NOT_FOUND, "no such backup"))
        elif shape is commands.UpgradeCluster:
            answer(self._level(command.level))
        elif shape is commands.TransferLeadership:
            answer(refuse(ErrorCode.WRONG_STATE, "the in-memory broker has no other member"))
        elif shape in (commands.AddMember, commands.RemoveMember):
            answer(refuse(ErrorCode.WRONG_STATE, "the in-memory broker cannot change its members"))
        elif shape is ActOnTasks:
            self._act(command, answer)
        elif MESSAGE_OF[shape].sort is Sort.READ:
            answer(self._read(command))
        else:
            self._command(command, answer)
        return None

    def _command(self, command: Any, answer: Callable[[Any], None]) -> None:
        command = check_tasks(command, new_task_id, why_never_called)
        command = check_schedules(command, self.machine.state, self.wall_ms, why_never_called)
        if type(command) is Refusal:
            answer(command)
            return
        if type(command) is commands.DeregisterWorker:
            self._withdraw(command.worker_id)
        self._carry_out(command, answer)
        if type(command) is StopWorker:
            self._refuse_claims_of(command.worker_id)
        self._fire()

    def drop(self, waiting: WaitingRequest) -> None:
        """Drops a waiting request whose client has gone."""
        self._claims.pop(waiting, None)
        self._queries.pop(waiting, None)

    def expire(self, waiting: WaitingRequest) -> None:
        """Answers a request that still waits with what there is now."""
        if waiting not in self._claims and waiting not in self._queries:
            return
        self.drop(waiting)
        command = waiting.command._replace(wait_ms=0)
        assert self.take(command, 0, waiting.answer) is None

    def _claim(
        self, command: commands.ClaimTask, timeout_ms: int, answer: Callable[[Any], None]
    ) -> WaitingRequest | None:
        refusal = why_no_claim(command)
        if refusal is not None:
            answer(refusal)
            return None
        self.machine.note_claim(command.worker_id, command.queues)
        known = self.machine.has_claim(command.worker_id, command.claim_number)
        known = known or self.machine.refuses_claims_of(command.worker_id)
        if known or not command.wait_ms or self.machine.has_ready(command.queues):
            value, applied = self._apply(command)
            self.machine.note_claim(command.worker_id, command.queues)  # known by now
            if known or not command.wait_ms or type(value) is Refusal or value.tasks:
                answer(value)
                self._settle(applied)
                return None
            self._settle(applied)  # the TTL of the ready tasks had ended
        return self._wait(self._claims, command, timeout_ms, answer)

    def _withdraw(self, worker_id: bytes) -> None:
        """Ends the waiting claims of a worker that deregisters. A later one would register it
        again.
        """
        count_max = self.machine.settings.max_batch_claim
        for waiting in [w for w in self._claims if w.command.worker_id == worker_id]:
            self.drop(waiting)
            waiting.answer(Claimed([], min(waiting.command.max_tasks, count_max)))

    def _refuse_claims_of(self, worker_id: bytes) -> None:
        """Ends the waiting claims of a worker that was stopped."""
        if self.machine.refuses_claims_of(worker_id):
            for waiting in [w for w in self._claims if w.command.worker_id == worker_id]:
                self.expire(waiting)

    def _act(self, command: ActOnTasks, answer: Callable[[Any], None]) -> None:
        selection = TaskSelection(command, self.machine.ask, None)
        while isinstance(step := selection.step(self.machine), ActOnIds):
            self._carry_out(step, selection.add)
        answer(step)
        self._fire()

    def _query(
        self, command: Any, timeout_ms: int, answer: Callable[[Any], None]
    ) -> WaitingRequest | None:
        if not command.wait_ms or self._has_answer(command):
            answer(self._read(command))
            return None
        return self._wait(self._queries, command, timeout_ms, answer)

    def _has_answer(self, question: Any) -> bool:
        return not self.machine.awaited(question)

    def _wait(
        self,
        line: dict[WaitingRequest, None],
        command: Any,
        timeout_ms: int,
        answer: Callable[[Any], None],
    ) -> WaitingRequest:
        wait_ms = min(command.wait_ms, timeout_ms or command.wait_ms)
        waiting = WaitingRequest(command, answer, self.elapsed_ms + wait_ms)
        line[waiting] = None
        return waiting

    def _read(self, command: Any) -> Any:
        reply = self.machine.ask(command)
        if type(reply) in (Explained, TaskDetails):
            return reply._replace(wall_ms=self.wall_ms)
        if type(reply) is StepPage and reply.may_linger:  # in virtual time, it would wait for ever
            return reply._replace(may_linger=False)
        if type(reply) is QueuePage:
            return aged(reply, self.wall_ms - self.machine.wall_ms)
        if type(command) is commands.GetStats:
            return reply._replace(
                node_id=NODE_ID,
                leader=NODE_ID,
                term=1,
                applied_index=self.entry_count,
                kept_since_wall_ms=kept_since_wall_ms(self.machine.state),
            )
        return reply

    def _level(self, wanted: int) -> Upgraded | Refusal:
        level = self.machine.level
        if wanted in (0, level):
            return Upgraded(level, level)
        text = f"the in-memory broker stays at feature level {level}"
        return refuse(ErrorCode.WRONG_STATE, text)

    def _status(self) -> ClusterStatus:
        index = self.entry_count
        member = MemberView(
            node_id=NODE_ID,
            address="",
            role=MemberRole.LEADER.value,
            match_index=index,
            applied_index=index,
            lag=0,
            heard_ms_ago=None,
            free_bytes=None,
            log_bytes=None,
            state="",
        )
        return ClusterStatus(
            node_id=NODE_ID,
            leader=NODE_ID,
            term=1,
            commit_index=index,
            applied_index=index,
            cluster_id=CLUSTER_ID,
            elapsed_ms=self.elapsed_ms,
            members=[member],
            level=self.machine.level,
            level_possible=self.machine.level,
        )

    # --- entries ----------------------------------------------------------------------------------

    def _carry_out(self, command: Any, answer: Callable[[Any], None]) -> None:
        value, applied = self._apply(command)
        answer(value)
        self._settle(applied)

    def _apply(self, command: Any) -> tuple[Any, Applied]:
        if type(command) in (commands.ClaimTask, commands.Heartbeat):
            # As on a node, a worker that was taken for dead gets its registration back first.
            for registration in self.machine.recall_worker(command.worker_id):
                self._apply(registration)
        level = command.level if type(command) is commands.RaiseLevel else self.machine.level
        entry = encode_entry(self.elapsed_ms, self.wall_ms, [command], level)
        applied = self.machine.apply(entry)
        self.entry_count += 1
        return self.machine.reply(applied.results[0]), applied

    def _settle(self, applied: Applied) -> None:
        """Answers the requests that waited for what an entry did. Their claims make entries, too,
        and these are settled in turn."""
        done = [applied]
        while done:
            one = done.pop()
            for wanted in one.cancels:
                self._on_cancel(wanted)
            queries = self._queries if one.ended or one.written else ()
            for waiting in [w for w in queries if self._has_answer(w.command)]:
                self.drop(waiting)
                waiting.answer(self._read(waiting.command))
            for waiting in list(self._claims):
                if not self.machine.has_ready(waiting.command.queues):
                    continue
                value, more = self._apply(waiting.command)
                if type(value) is Refusal or value.tasks:
                    self.drop(waiting)
                    waiting.answer(value)
                if more.ended or more.readied or more.opened or more.written:
                    done.append(more)

    # --- time -------------------------------------------------------------------------------------

    def advance(self, ms: int) -> None:
        """Moves the time forward. Everything that becomes due happens in order, at its own
        moment."""
        end = self.elapsed_ms + ms
        self._act_on_due()
        while (moment := self._next_moment()) <= end:
            self.elapsed_ms = moment
            self._act_on_due()
            for waiting in [*self._claims, *self._queries]:
                if waiting.until_ms <= moment:
                    self.expire(waiting)
        self.elapsed_ms = end
        # The machine knows only the time of its last entry: this one sets it to now.
        self._carry_out(commands.Advance(), _nobody)
        self._act_on_due()

    def end_pause(self, task_id: bytes, token: int) -> None:
        """Makes a task ready if it still pauses after the wait of this run. The time stays.

        No command does that, and this machine has no replica that could differ. So it gets another
        due time outside of an entry."""
        state = self.machine.state
        task = state.tasks.load(task_id)
        if task and (task.token, task.outcome) == (token, DID_WAIT) and task.due_clock != NO_DUE:
            set_due(state, task, BY_ELAPSED, self.elapsed_ms)
            state.tasks.save(task)
            self._carry_out(commands.Advance(), _nobody)

    def _next_moment(self) -> int:
        """The next moment at which something is due, in cluster time. It is always later than
        now."""
        by_elapsed, by_wall = self.machine.next_due()
        kept_until, _ = self.machine.next_retention()
        moments = [by_elapsed, by_wall - self._start_wall_ms]
        moments.append(self.elapsed_ms + kept_until - self._age_ms())
        moments.append(self.machine.state.memory(Schedules).next_wake() - self._start_wall_ms)
        moments += [waiting.until_ms for waiting in (*self._claims, *self._queries)]
        return max(min(moments), self.elapsed_ms + 1)

    def _act_on_due(self) -> None:
        """Does what a leader's monitors do, until nothing is due or nothing changes any more."""
        before, now = None, self._account()
        chores = self.machine.state.memory(Workflows).chores  # their progress shows in no count
        while now != before or chores.next() <= self.elapsed_ms:
            (by_elapsed, by_wall), (kept_until, over) = now[:2]
            if by_elapsed <= self.elapsed_ms or by_wall <= self.wall_ms:
                self._carry_out(commands.Advance(), _nobody)
            if over or kept_until <= self._age_ms():
                self._carry_out(commands.Retain(), _nobody)
            self._fire()
            before, now = now, self._account()

    def _fire(self) -> None:
        """Moves on the schedules that are due."""
        state = self.machine.state
        while self._planner.next_wake(state, self.wall_ms) <= self.wall_ms:
            if (command := self._planner.plan(state, self.wall_ms)) is not None:
                self._carry_out(command, _nobody)

    def _age_ms(self) -> int:
        """The time that counts for the retention of finished and dead tasks."""
        return self.machine.age_ms(self.elapsed_ms, self.wall_ms)

    def _account(self) -> tuple[Any, ...]:
        """Everything that can change when something due is handled: deadlines and counts of
        tasks."""
        machine = self.machine
        stats = machine.ask(commands.GetStats())
        return machine.next_due(), machine.next_retention(), stats.states, stats.totals


def _nobody(_: Any) -> None:
    """Takes the answer to a command that no client sent."""
