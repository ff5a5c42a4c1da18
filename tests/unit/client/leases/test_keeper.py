"""The keeper in each situation of docs/internals/leases.md, on a clock that jumps."""

import asyncio
import functools
import math
from collections.abc import Callable, Sequence
from typing import Any

import pytest

from taskq.client.leases.heartbeats import WorkerLost
from taskq.client.leases.holder import CANCEL_REQUESTED, LEASE_LOST, Holder
from taskq.client.leases.keeper import REPORTS_AHEAD_MAX, Keeper
from taskq.client.leases.link import Unstarted
from taskq.client.runtime.shield import shielded
from taskq.client.worker_session import (
    CLAIM_SIZE_DEFAULT,
    completed,
)
from taskq.commands import Nack, TaskResult
from taskq.errors import (
    STOPPING,
    ConnectionFailed,
    InvalidRequest,
    OutcomeUnknown,
    PermissionDenied,
    RequestRefused,
    StaleToken,
    TaskqError,
    as_exception,
)
from taskq.messages.flow import PauseRun, RetryAfter
from taskq.results import ClaimedTask, HeartbeatReply, TaskState

ID = bytes(16)
DOWN = ConnectionFailed("no node answers")
REVOKED = PermissionDenied("UNAUTHENTICATED", "the key was revoked")


class JumpingLoop(asyncio.BaseEventLoop):
    """Instead of waiting for its next timer, it moves its clock there."""

    def __init__(self) -> None:
        super().__init__()
        self.now = 0.0
        self._selector = self

    def time(self) -> float:
        return self.now

    def select(self, timeout: float | None) -> list[Any]:
        assert timeout is not None, "everything waits for ever"
        self.now += timeout
        return []

    def _process_events(self, events: Any) -> None:
        """There are no sockets."""

    def _write_to_self(self) -> None:
        """There are no threads."""


class Rig:
    """A keeper between a scripted link and a holder that only takes notes."""

    def __init__(self, silence_secs_max: float) -> None:
        self.on_cancel: Any = None
        self.error: TaskqError | None = None  # of every request
        self.delay_secs = 0.01
        self.refusals: dict[int, TaskqError] = {}  # of frames with this token
        self.reply = HeartbeatReply([], [])
        self.ready: asyncio.Queue[ClaimedTask] = asyncio.Queue()
        self.requests: list[tuple[str, float, Any]] = []
        self.room = 2
        self.taken: list[int] = []
        self.stops: list[tuple[int, bool]] = []
        self.answers: dict[int, Any] = {}
        self.instead: Any = None
        self.failures: list[TaskqError] = []
        self.warnings: list[str] = []
        holder = Holder(
            lambda: self.room - len(self.taken),
            lambda tasks: self.taken.extend(task.token for task in tasks),
            lambda task, is_lost: self.stops.append((task.token, is_lost)),
            self._answered,
            self.failures.append,
            self.warnings.append,
        )
        self.keeper = Keeper(self, holder, "test", 15.0, silence_secs_max)

    def _answered(self, holding: Any, report: Any, answer: Any) -> Any:
        self.answers[report.token] = answer
        instead, self.instead = self.instead, None
        return instead

    async def hold(self, *tokens: int, lease_ms: int = 30_000) -> list[ClaimedTask]:
        tasks = [
            ClaimedTask(ID, one, "q", "", b"", {}, 150, 1, lease_ms, None, 0) for one in tokens
        ]
        for task in tasks:
            self.ready.put_nowait(task)
        self.keeper.claim_from(("q",))
        await asyncio.sleep(0.1)
        return tasks

    def sent(self, kind: str) -> list[Any]:
        return [what for name, _, what in self.requests if name == kind]

    async def _request(self, kind: str, what: Any = None) -> None:
        self.requests.append((kind, asyncio.get_running_loop().time(), what))
        await asyncio.sleep(self.delay_secs)
        if self.error is not None:
            raise self.error

    async def register(self) -> None:
        await self._request("register")

    async def claim(self, queues: Sequence[str], count: int, wait_secs: float) -> list[Any]:
        await self._request("claim", queues)
        tasks = [await self.ready.get()] if wait_secs else []
        while len(tasks) < count and not self.ready.empty():
            tasks.append(self.ready.get_nowait())
        return tasks

    def claim_size(self) -> int:
        return CLAIM_SIZE_DEFAULT

    async def heartbeat(self, tokens: list[int], *usage: int) -> HeartbeatReply:
        await self._request("heartbeat", tokens)
        return self.reply

    async def send(self, outcomes: list[TaskResult]) -> list[Any]:
        await self._request("send", [one.token for one in outcomes])
        for outcome in outcomes:
            if outcome.token in self.refusals:
                raise self.refusals[outcome.token]
        return [TaskState.COMPLETED if one.ok else TaskState.DEAD for one in outcomes]

    async def retry_after(self, failure: RetryAfter) -> TaskState:
        await self._request("retry_after")
        return TaskState.RETRYING

    async def release(self, releases: Sequence[Any]) -> list[TaskState]:
        await self._request("release")
        return [TaskState.READY]

    async def deregister(self) -> None:
        await self._request("deregister")


def with_rig(silence_secs_max: float = math.inf) -> Callable[..., Any]:
    def decorate(test: Callable[..., Any]) -> Callable[..., None]:
        async def run(**arguments: Any) -> None:
            rig = Rig(silence_secs_max)
            await test(rig, **arguments)
            await rig.keeper.abandon()

        def plain(**arguments: Any) -> None:
            with asyncio.Runner(loop_factory=JumpingLoop) as runner:
                runner.run(run(**arguments))

        # pytest takes the parameters from the wrapped function, without the first.
        return functools.wraps(functools.partial(test, None))(plain)

    return decorate


@pytest.mark.parametrize("by_heartbeat", [False, True])
@with_rig()
async def test_a_stopped_worker_claims_no_more_and_keeps_its_leases(
    rig: Rig, by_heartbeat: bool
) -> None:
    rig.room = 1
    await rig.hold(1, lease_ms=3_000)
    if by_heartbeat:
        rig.reply = HeartbeatReply([], [], True)
        await asyncio.sleep(1.5)
    else:
        rig.error = as_exception(STOPPING)
    rig.room = 2
    await rig.hold(2)
    rig.error = None
    await asyncio.sleep(30)
    assert (rig.taken, rig.failures, len(rig.sent("claim"))) == ([1], [], 2 - by_heartbeat)
    assert rig.warnings == ["An operator has stopped this worker; it gets no more tasks."]
    assert rig.sent("heartbeat")[-1] == [1]


@with_rig()
async def test_a_short_lease_is_extended_in_time(rig: Rig) -> None:
    await rig.hold(1, lease_ms=3_000)
    await asyncio.sleep(10)
    assert rig.sent("heartbeat") == [[1]] * 10


@pytest.mark.parametrize("error", [DOWN, RequestRefused("TOO_MANY_WORKERS", "full")])
@with_rig()
async def test_registration_and_claims_are_repeated(rig: Rig, error: TaskqError) -> None:
    rig.error, rig.room = error, 1
    await rig.hold(1)
    await asyncio.sleep(25)
    assert (rig.sent("claim"), len(rig.warnings)) == ([], 3)
    rig.error = None
    await asyncio.sleep(1)
    rig.error, rig.room = error, 2
    await rig.hold(2)
    await asyncio.sleep(5)
    rig.error = None
    await asyncio.sleep(1)
    assert (rig.taken, rig.failures) == ([1, 2], [])
    assert rig.warnings[-1] == "The cluster is answering again."


@pytest.mark.parametrize(
    "report",
    [TaskResult(ID, 1, True), RetryAfter(ID, 1, "", 5), Nack(ID, 1), PauseRun(ID, 1, "api", 5)],
)
@with_rig()
async def test_a_report_outlasts_an_outage_of_many_leases(rig: Rig, report: Any) -> None:
    await rig.hold(1)
    rig.error = OutcomeUnknown("the leader was lost")
    assert rig.keeper.report(report)
    assert not rig.keeper.report(report)
    await asyncio.sleep(600)
    assert (rig.answers, rig.sent("heartbeat")[-1]) == ({}, [1])
    assert rig.keeper.held[1].was_repeated
    rig.error = None
    await rig.keeper.flush(1)
    assert isinstance(rig.answers[1], TaskState)
    assert not rig.keeper.held


@with_rig()
async def test_an_unanswered_heartbeat_is_repeated_before_the_worker_is_dead(rig: Rig) -> None:
    rig.delay_secs = 3600
    await asyncio.sleep(20)
    assert [at for _, at, _ in rig.requests] == pytest.approx([15, 17, 19])


@with_rig()
async def test_lost_and_cancelled_runs_are_stopped_once(rig: Rig) -> None:
    lost, cancelled = await rig.hold(1, 2)
    rig.reply = HeartbeatReply([1, 99], [2])
    await asyncio.sleep(30)
    rig.on_cancel(2)
    assert rig.stops == [(1, True), (2, False)]
    assert rig.sent("heartbeat")[-1] == [2]
    assert [rig.keeper.report(completed(task)) for task in (lost, cancelled)] == [False, True]
    await rig.keeper.flush(1)
    assert (rig.sent("send"), len(rig.keeper.held)) == ([[2]], 0)


@pytest.mark.parametrize(
    "refusal", [StaleToken("STALE_TOKEN", "lost"), InvalidRequest("INVALID_REQUEST", "too large")]
)
@with_rig()
async def test_a_refused_outcome_takes_no_other_with_it(rig: Rig, refusal: TaskqError) -> None:
    rig.refusals[1] = refusal
    for task in await rig.hold(1, 2):
        rig.keeper.report(completed(task))
    await rig.keeper.flush(1)
    assert rig.answers == {1: refusal, 2: TaskState.COMPLETED}


@with_rig()
async def test_the_holder_may_replace_a_refused_report(rig: Rig) -> None:
    rig.refusals[1], rig.instead = InvalidRequest("RESULT_TOO_LARGE", "no"), Nack(ID, 1)
    rig.keeper.report(completed(*await rig.hold(1)))
    await rig.keeper.flush(1)
    assert rig.answers == {1: TaskState.READY}


@with_rig()
async def test_a_revoked_key_is_reported_and_not_tried_for_each_outcome(rig: Rig) -> None:
    tasks = await rig.hold(1, 2)
    rig.error = REVOKED
    await asyncio.sleep(10)
    assert rig.failures == [REVOKED]  # by a heartbeat: no claim is under way
    for task in tasks:
        rig.keeper.report(completed(task))
    await rig.keeper.flush(1)
    assert (rig.sent("send"), rig.answers) == ([[1, 2]], {1: REVOKED, 2: REVOKED})


@with_rig()
async def test_a_refused_claim_rests_until_it_is_asked_for_again(rig: Rig) -> None:
    rig.error = REVOKED
    await rig.hold(1)
    rig.error = None
    await asyncio.sleep(5)
    assert (rig.taken, rig.failures) == ([], [REVOKED])
    await rig.hold()
    assert rig.taken == [1]


@with_rig(silence_secs_max=60)
async def test_it_gives_up_after_a_long_silence(rig: Rig) -> None:
    rig.error = DOWN
    await asyncio.sleep(59)
    assert rig.failures == []
    await asyncio.sleep(4)
    assert [type(error) for error in rig.failures] == [WorkerLost]


@with_rig(silence_secs_max=60)
async def test_its_own_stall_is_not_taken_for_the_clusters_silence(rig: Rig) -> None:
    rig.delay_secs = 1.0
    await asyncio.sleep(15.5)  # a heartbeat is under way
    loop: Any = asyncio.get_running_loop()
    loop.now += 300
    await asyncio.sleep(5)
    assert (rig.failures, len(rig.sent("heartbeat"))) == ([], 2)


@with_rig()
async def test_a_task_whose_lease_ended_during_a_stall_is_not_started(rig: Rig) -> None:
    (task,) = await rig.hold(1)
    rig.reply = HeartbeatReply([2], [])
    rig.ready.put_nowait(task._replace(token=2))
    loop: Any = asyncio.get_running_loop()
    loop.now += 300
    await rig.hold()
    await rig.hold(3)
    assert rig.taken == [1, 3]


@with_rig()
async def test_a_task_that_comes_after_a_stall_is_started(rig: Rig) -> None:
    await rig.hold(1)
    loop: Any = asyncio.get_running_loop()
    loop.now += 300
    await asyncio.sleep(1)
    await rig.hold(2)
    assert (rig.taken, rig.sent("release")) == ([1, 2], [])


@with_rig()
async def test_a_claim_that_is_withdrawn_before_that_heartbeat_ends_is_released(rig: Rig) -> None:
    await rig.hold(1)
    loop: Any = asyncio.get_running_loop()
    loop.now += 300
    rig.delay_secs = 1.0
    await rig.hold(2)
    rig.room = 1
    rig.keeper.withdraw_if_full()
    await asyncio.sleep(5)
    assert (rig.taken, len(rig.sent("release"))) == ([1], 1)


@with_rig()
async def test_a_claim_that_is_answered_as_the_stop_begins_brings_nothing(rig: Rig) -> None:
    (task,) = await rig.hold(1)
    rig.ready.put_nowait(task._replace(token=2))
    rig.keeper.claim_from()
    await rig.keeper.flush(1)
    assert rig.taken == [1]
    assert rig.sent("heartbeat") == [[1]], "its answer shows that the node knows of the withdrawal"


@with_rig()
async def test_it_deregisters_after_its_reports_and_sends_nothing_later(rig: Rig) -> None:
    done, running = await rig.hold(1, 2)
    rig.delay_secs = 1.0
    rig.keeper.report(completed(done))
    await rig.keeper.close(5, 5)
    assert not rig.keeper.report(completed(running))
    await rig.hold(3)
    await asyncio.sleep(100)
    assert [name for name, _, _ in rig.requests[-2:]] == ["send", "deregister"]
    assert (rig.answers, rig.warnings) == ({1: TaskState.COMPLETED}, [])


@with_rig()
async def test_closing_is_bounded_without_a_cluster(rig: Rig) -> None:
    rig.keeper.report(completed(*await rig.hold(1)))
    rig.delay_secs = 3600
    async with asyncio.timeout(2.1):
        await rig.keeper.close(1, 1)
    assert "1 outcome(s)" in rig.warnings[0]
    assert "could not deregister" in rig.warnings[1]


@pytest.mark.parametrize("count", [1, REPORTS_AHEAD_MAX])
@with_rig()
async def test_claims_wait_for_a_pause_and_for_many_outcomes(rig: Rig, count: int) -> None:
    rig.room = count
    tasks = await rig.hold(*range(count))
    await asyncio.sleep(5)
    rig.error, rig.room, before = DOWN, count + 1, len(rig.sent("claim"))
    for task in tasks:
        rig.keeper.report(completed(task) if count > 1 else PauseRun(ID, task.token, "api", 5))
    await asyncio.sleep(5)
    assert len(rig.sent("claim")) == before
    rig.error = None
    await asyncio.sleep(5)
    assert len(rig.sent("claim")) > before


@pytest.mark.parametrize("report", [Unstarted(ID, 1), PauseRun(ID, 1, "api", 5)])
@with_rig()
async def test_a_claim_that_is_answered_just_before_a_release_meets_it(rig: Rig, report) -> None:
    await rig.hold(1)
    claim, release = asyncio.Future(), asyncio.Future()
    rig.release = lambda _: release
    rig.keeper.report(report)
    asyncio.get_running_loop().call_later(1, lambda: (claim.set_result([]), release.set_result([])))
    await shielded(claim)
    assert rig.keeper.is_releasing
    await asyncio.sleep(0.1)
    assert not rig.keeper.is_releasing


@with_rig()
async def test_queues_take_turns(rig: Rig) -> None:
    rig.room = 1
    rig.keeper.claim_from(("a", "b"), rotate=True)
    rig.ready.put_nowait(ClaimedTask(ID, 1, "a", "", b"", {}, 150, 1, 30_000, None, 0))
    await asyncio.sleep(1)
    rig.room = 2
    rig.keeper.changed.set()
    await asyncio.sleep(1)
    assert rig.sent("claim")[:2] == [["b", "a"], ["a", "b"]]


@with_rig()
async def test_a_bug_in_the_holder_is_reported(rig: Rig, caplog: pytest.LogCaptureFixture) -> None:
    rig.taken = ()  # type: ignore[assignment]
    await rig.hold(1)
    assert "AttributeError" in str(rig.failures[0])
    assert "Traceback" in caplog.text


@with_rig()
async def test_a_new_cluster_gives_out_a_token_that_is_held(rig: Rig) -> None:
    [old] = await rig.hold(1)
    await rig.hold(1)  # a repeated answer changes nothing
    assert (rig.stops, rig.sent("release")) == ([], [])
    rig.ready.put_nowait(old._replace(task_id=b"n" * 16))
    await asyncio.sleep(1)
    assert (rig.taken, rig.stops, len(rig.sent("release"))) == ([1], [(1, True)], 1)
    assert rig.keeper.held.tokens() == []


@pytest.mark.parametrize("delay_secs", [2.5, 8.0, 25.0])
@with_rig(silence_secs_max=60)
async def test_heartbeats_that_are_answered_late_keep_the_worker_running(
    rig: Rig, delay_secs: float
) -> None:
    await rig.hold(1)
    rig.delay_secs = delay_secs
    await asyncio.sleep(600)
    assert rig.failures == []
    assert rig.stops == []


@with_rig()
async def test_a_late_answer_to_a_heartbeat_stops_the_runs_that_it_names(rig: Rig) -> None:
    await rig.hold(1, 2)
    rig.delay_secs = 5.0
    rig.reply = HeartbeatReply([1], [2])
    await asyncio.sleep(16)
    assert sorted(rig.stops) == [(1, LEASE_LOST), (2, CANCEL_REQUESTED)]


@with_rig()
async def test_answers_that_are_slightly_late_are_not_reported_as_an_outage(rig: Rig) -> None:
    await rig.hold(1)
    rig.delay_secs = 2.5
    await asyncio.sleep(120)
    assert rig.warnings == []
