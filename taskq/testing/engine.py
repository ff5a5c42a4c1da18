"""Executes requests for the in-memory test broker, like a leader without a log or a network.

The engine wraps the real state machine. Each command is applied at once, as a log entry of its own.
Long-polling requests, such as a claim on an empty queue, are kept until they can be answered.

Time is virtual, and moves only in `advance`. The engine uses no sockets or threads. It is not
thread-safe, so `Broker` guards it with a lock.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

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
from taskq.machine.records.due import NEVER
from taskq.machine.records.entry import encode_entry
from taskq.machine.records.view import MemoryView
from taskq.machine.rules.claim import why_no_claim
from taskq.machine.rules.schedule import set_due
from taskq.machine.schedules.memory import Schedules
from taskq.machine.schedules.planner import Planner
from taskq.machine.selection import TaskSelection
from taskq.machine.settings import UNLIMITED, Settings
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
_HISTORY_STEP_MS = 60_000


@dataclass(eq=False)
class WaitingRequest:
    """A long-polling request that has not been answered yet."""

    command: Any
    answer: Callable[[Any], None]
    # The request times out when `Engine.elapsed_ms` reaches this value.
    until_ms: int


class _DueState(NamedTuple):
    """The deadlines and task counts that can change when due work is processed."""

    # The next deadline in elapsed time, such as the end of a lease.
    due_elapsed_ms: int
    # The next deadline in Unix time, such as that of a task scheduled for a date.
    due_wall_ms: int
    # When the next finished task is old enough to be deleted, on the clock of `Engine._age_ms`.
    retention_due_ms: int
    # Whether a cleanup is due regardless of age, for example to free space.
    is_retention_due: bool
    # The task counts from `GetStats`. They are only compared, to detect progress.
    states: object
    totals: object


class Engine:
    """Executes requests as a single-node cluster would, with the same validation.

    - `start_wall_ms`: the initial Unix time, in milliseconds.
    - `settings`: overrides for the state machine's settings. An unknown name raises ValueError.
    - `on_cancel`: called for each running task that its worker should stop.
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
        # The waiting requests, oldest first. The dicts serve as ordered sets.
        self._claims: dict[WaitingRequest, None] = {}
        self._queries: dict[WaitingRequest, None] = {}
        size_max = CONTENT_SIZE_DEFAULT
        # As on a node, dead letters are not deleted for their size. A queue's bytes cannot follow a
        # disk here, so they keep the fixed default.
        defaults = Settings(
            payload_size_max=size_max, result_size_max=size_max, dead_size_max=UNLIMITED
        ).as_map()
        for name in settings:
            if name not in defaults:
                raise ValueError(f"settings: {name!r} is not one of {', '.join(sorted(defaults))}")
        # Start like a new cluster: enable all features, and store the settings in the state.
        self._carry_out(commands.RaiseLevel(LEVEL_MAX), _ignore_reply)
        self._carry_out(commands.Configure({**defaults, **settings}), _ignore_reply)

    @property
    def wall_ms(self) -> int:
        """The virtual Unix time, in milliseconds."""
        return self._start_wall_ms + self.elapsed_ms

    def take(
        self, command: Any, timeout_ms: int, answer: Callable[[Any], None]
    ) -> WaitingRequest | None:
        """Executes a request, and calls `answer` with the reply or a `Refusal`.

        If the request has to wait, this returns a `WaitingRequest`, and `answer` is called later.
        The wait is limited by the command's `wait_ms`, and by `timeout_ms` unless that is 0.
        """
        kind = type(command)
        if kind is commands.ClaimTask:
            return self._claim(command, timeout_ms, answer)
        if MESSAGE_OF[kind].may_wait:
            return self._query(command, timeout_ms, answer)
        if kind is commands.GetCluster:
            answer(self._status())
        elif kind is commands.GetHistory:
            queues = command.queues or [""]  # The name "" stands for all queues together.
            series = [_empty_series(name) for name in queues]
            answer(History(_HISTORY_STEP_MS, [], series))
        elif kind is commands.BeginBackup:
            answer(refuse(ErrorCode.WRONG_STATE, "the in-memory broker cannot be backed up"))
        elif kind in (commands.ReadBackup, commands.EndBackup):
            answer(refuse(ErrorCode.NOT_FOUND, "no such backup"))
        elif kind is commands.UpgradeCluster:
            answer(self._level(command.level))
        elif kind is commands.TransferLeadership:
            answer(refuse(ErrorCode.WRONG_STATE, "the in-memory broker has no other member"))
        elif kind in (commands.AddMember, commands.RemoveMember):
            answer(refuse(ErrorCode.WRONG_STATE, "the in-memory broker cannot change its members"))
        elif kind is ActOnTasks:
            self._act(command, answer)
        elif MESSAGE_OF[kind].sort is Sort.READ:
            answer(self._read(command))
        else:
            self._command(command, answer)
        return None

    def _command(self, command: Any, answer: Callable[[Any], None]) -> None:
        """Validates and executes a command that changes the state."""
        # Each check returns the command or a `Refusal`. The second check passes a `Refusal` on.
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
        self._fire_schedules()

    def drop(self, waiting: WaitingRequest) -> None:
        """Removes a waiting request without answering it."""
        self._claims.pop(waiting, None)
        self._queries.pop(waiting, None)

    def expire(self, waiting: WaitingRequest) -> None:
        """Answers a request from the current state, if it is still waiting."""
        if waiting not in self._claims and waiting not in self._queries:
            return
        self.drop(waiting)
        command = waiting.command._replace(wait_ms=0)
        still_waiting = self.take(command, 0, waiting.answer)
        assert still_waiting is None

    def _claim(
        self, command: commands.ClaimTask, timeout_ms: int, answer: Callable[[Any], None]
    ) -> WaitingRequest | None:
        """Claims ready tasks for a worker, or makes the request wait until there are some."""
        refusal = why_no_claim(command)
        if refusal is not None:
            answer(refusal)
            return None
        # Record which queues the worker polls, for status queries.
        self.machine.note_claim(command.worker_id, command.queues)
        is_repeat = self.machine.has_claim(command.worker_id, command.claim_number)
        must_answer_now = (
            is_repeat or self.machine.refuses_claims_of(command.worker_id) or not command.wait_ms
        )
        if must_answer_now or self.machine.has_ready(command.queues):
            reply, applied = self._apply(command)
            # `note_claim` ignores unknown workers. Repeat it, in case the claim has just registered
            # this worker.
            self.machine.note_claim(command.worker_id, command.queues)
            if must_answer_now or type(reply) is Refusal or reply.tasks:
                answer(reply)
                self._settle(applied)
                return None
            self._settle(applied)  # The ready tasks had all expired, so the claim has to wait.
        return self._wait(self._claims, command, timeout_ms, answer)

    def _claims_of(self, worker_id: bytes) -> list[WaitingRequest]:
        return [claim for claim in self._claims if claim.command.worker_id == worker_id]

    def _withdraw(self, worker_id: bytes) -> None:
        """Gives an empty reply to the waiting claims of a worker that is deregistering.

        Applying such a claim later would register the worker again.
        """
        count_max = self.machine.settings.max_batch_claim
        for waiting in self._claims_of(worker_id):
            self.drop(waiting)
            max_tasks = min(waiting.command.max_tasks, count_max)
            waiting.answer(Claimed(tasks=[], max_tasks=max_tasks))

    def _refuse_claims_of(self, worker_id: bytes) -> None:
        """Ends the waiting claims of a worker that was stopped."""
        if self.machine.refuses_claims_of(worker_id):
            for waiting in self._claims_of(worker_id):
                self.expire(waiting)

    def _act(self, command: ActOnTasks, answer: Callable[[Any], None]) -> None:
        """Applies a bulk action, such as a cancellation, to the matching tasks in batches."""
        selection = TaskSelection(command, self.machine.ask, scope=None)
        # Each step returns the command for the next batch, or else the final reply.
        step = selection.step(self.machine)
        while isinstance(step, ActOnIds):
            self._carry_out(step, selection.add)
            step = selection.step(self.machine)
        answer(step)
        self._fire_schedules()

    def _query(
        self, command: Any, timeout_ms: int, answer: Callable[[Any], None]
    ) -> WaitingRequest | None:
        """Answers a long-polling read, or makes it wait until its answer is available."""
        if not command.wait_ms or self._has_answer(command):
            answer(self._read(command))
            return None
        return self._wait(self._queries, command, timeout_ms, answer)

    def _has_answer(self, query: Any) -> bool:
        return not self.machine.awaited(query)

    def _wait(
        self,
        requests: dict[WaitingRequest, None],
        command: Any,
        timeout_ms: int,
        answer: Callable[[Any], None],
    ) -> WaitingRequest:
        """Adds a request to the waiting `requests`, and returns it."""
        wait_ms = command.wait_ms
        if timeout_ms:
            wait_ms = min(wait_ms, timeout_ms)
        waiting = WaitingRequest(command, answer, self.elapsed_ms + wait_ms)
        requests[waiting] = None
        return waiting

    def _read(self, command: Any) -> Any:
        """Answers a read-only request, and fills in the fields that a real node would add."""
        reply = self.machine.ask(command)
        if type(reply) in (Explained, TaskDetails):
            return reply._replace(wall_ms=self.wall_ms)
        if type(reply) is StepPage and reply.may_linger:
            # `may_linger` lets a workflow stay on its worker for a while, in case a result arrives.
            # Disable that, because the virtual clock would never end the wait.
            return reply._replace(may_linger=False)
        if type(reply) is QueuePage:
            # The page's ages refer to the last log entry, so add the time that has passed since.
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
        """Answers an upgrade request. The engine always runs at the highest feature level."""
        level = self.machine.level
        if wanted in (0, level):  # 0 requests the highest possible level.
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

    def _carry_out(self, command: Any, answer: Callable[[Any], None]) -> None:
        """Applies a command, answers it, and then serves any requests that it has unblocked."""
        value, applied = self._apply(command)
        answer(value)
        self._settle(applied)

    def _apply(self, command: Any) -> tuple[Any, Applied]:
        """Applies a command as a log entry. Returns the reply and the entry's effects."""
        if type(command) in (commands.ClaimTask, commands.Heartbeat):
            # Like a real node, first restore the registration of a worker that was presumed dead.
            for registration in self.machine.recall_worker(command.worker_id):
                self._apply(registration)
        # An entry records its feature level. For `RaiseLevel`, that is already the new level.
        level = command.level if type(command) is commands.RaiseLevel else self.machine.level
        entry = encode_entry(self.elapsed_ms, self.wall_ms, [command], level)
        applied = self.machine.apply(entry)
        self.entry_count += 1
        return self.machine.reply(applied.results[0]), applied

    def _settle(self, applied: Applied) -> None:
        """Sends an entry's cancellations, and answers the requests that it has unblocked.

        Serving a claim applies another entry, whose effects are handled in the same way.
        """
        pending = [applied]
        while pending:
            effects = pending.pop()
            for cancellation in effects.cancels:
                self._on_cancel(cancellation)
            # A query can become answerable only when a task ends or data is written.
            if effects.ended or effects.written:
                answerable = [query for query in self._queries if self._has_answer(query.command)]
                for waiting in answerable:
                    self.drop(waiting)
                    waiting.answer(self._read(waiting.command))
            for waiting in list(self._claims):
                if not self.machine.has_ready(waiting.command.queues):
                    continue
                reply, changes = self._apply(waiting.command)
                if type(reply) is Refusal or reply.tasks:
                    self.drop(waiting)
                    waiting.answer(reply)
                # The claim's own effects may unblock further requests.
                if changes.ended or changes.readied or changes.opened or changes.written:
                    pending.append(changes)

    def advance(self, ms: int) -> None:
        """Moves the clock forward, and processes each event on the way at its due time."""
        end = self.elapsed_ms + ms
        self._act_on_due()
        while True:
            moment = self.next_moment()
            if moment > end:
                break
            self.elapsed_ms = moment
            self._act_on_due()
            for waiting in [*self._claims, *self._queries]:
                if waiting.until_ms <= moment:
                    self.expire(waiting)
        self.elapsed_ms = end
        # The state machine learns the time only from entries, so apply one at the final time.
        self._carry_out(commands.Advance(), _ignore_reply)
        self._act_on_due()

    def raise_date(self, wall_ms: int) -> None:
        """Sets the date to `wall_ms`, if that is later. No time elapses for delays and leases."""
        self._start_wall_ms += max(wall_ms - self.wall_ms, 0)

    def end_pause(self, task_id: bytes, token: int) -> None:
        """Resumes a paused workflow early, without moving the clock.

        `token` identifies the run that began the pause. Nothing happens if that pause is already
        over.

        No command can do this, so the task's due time is changed directly. That is safe only
        because there are no replicas that could diverge.
        """
        state = self.machine.state
        task = state.tasks.load(task_id)
        if not task or task.token != token:
            return
        is_still_paused = task.outcome == DID_WAIT and task.due_clock != NO_DUE
        if is_still_paused:
            set_due(state, task, BY_ELAPSED, self.elapsed_ms)
            state.tasks.save(task)
            self._carry_out(commands.Advance(), _ignore_reply)

    @property
    def has_deadlines(self) -> bool:
        """Whether something waits for a time, apart from schedules and the deletion of tasks."""
        return min(self.machine.next_due()) < NEVER

    def next_moment(self) -> int:
        """Returns the `elapsed_ms` at which the next event is due. It is always in the future."""
        due_elapsed_ms, due_wall_ms = self.machine.next_due()
        retention_due_ms, _ = self.machine.next_retention()
        # The deadlines use different clocks, so convert each to elapsed time.
        moments = [due_elapsed_ms, due_wall_ms - self._start_wall_ms]
        until_retention_ms = retention_due_ms - self._age_ms()
        moments.append(self.elapsed_ms + until_retention_ms)
        moments.append(self.machine.state.memory(Schedules).next_wake() - self._start_wall_ms)
        moments += [waiting.until_ms for waiting in (*self._claims, *self._queries)]
        return max(min(moments), self.elapsed_ms + 1)

    def _act_on_due(self) -> None:
        """Processes the timers, cleanups and schedules that are due, until nothing changes."""
        previous = None
        current = self._due_state()
        # Workflows are cleaned up in the background, and `_DueState` does not show that progress.
        # So the loop also continues while the next such cleanup is due.
        cleanups = self.machine.state.memory(Workflows).chores
        while current != previous or cleanups.next() <= self.elapsed_ms:
            if current.due_elapsed_ms <= self.elapsed_ms or current.due_wall_ms <= self.wall_ms:
                self._carry_out(commands.Advance(), _ignore_reply)
            if current.is_retention_due or current.retention_due_ms <= self._age_ms():
                self._carry_out(commands.Retain(), _ignore_reply)
            self._fire_schedules()
            previous = current
            current = self._due_state()

    def _fire_schedules(self) -> None:
        """Submits the tasks of all schedules that are due."""
        state = self.machine.state
        while self._planner.next_wake(state, self.wall_ms) <= self.wall_ms:
            command = self._planner.plan(state, self.wall_ms)
            if command is not None:
                self._carry_out(command, _ignore_reply)

    def _age_ms(self) -> int:
        """Returns the time on the clock that measures the age of finished tasks for retention."""
        return self.machine.age_ms(self.elapsed_ms, self.wall_ms)

    def _due_state(self) -> _DueState:
        machine = self.machine
        stats = machine.ask(commands.GetStats())
        return _DueState(*machine.next_due(), *machine.next_retention(), stats.states, stats.totals)


def _empty_series(queue: str) -> HistorySeries:
    """Returns a queue's history without data points. The engine records no history."""
    return HistorySeries(
        queue, waiting=[], running=[], oldest_secs=[], submitted=[], completed=[], failed=[]
    )


def _ignore_reply(_: object) -> None:
    """Discards the reply to a command that the engine itself has issued."""
