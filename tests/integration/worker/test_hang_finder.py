"""What the worker concludes from the states of a real event loop and its thread pool."""

import asyncio
import queue
import threading
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from taskq.functions.context import TaskContext, enter
from taskq.worker.executors.blocked_runs import BlockedRuns
from taskq.worker.executors.in_process.hangs import Hang, HangFinder, Load, RunPlace
from taskq.worker.executors.runtime.shared_loop import SharedLoop
from tests.waiting import until

RUN_COUNT = 3


class StoppedRuns:
    """Runs that were told to stop. Each of their blocking calls returns when the test says so."""

    def __init__(self) -> None:
        self.shared = SharedLoop()
        self._places: list[RunPlace] = []
        self._calls: queue.Queue[None] = queue.Queue()
        self._may_return = threading.Semaphore(0)
        blocked = BlockedRuns(RUN_COUNT, lambda *_: None, lambda: False)
        self._finder = HangFinder(self.shared, blocked, all_async=True)

    def block(self) -> None:
        self._calls.put(None)
        self._may_return.acquire(timeout=30)

    def wait_for_call(self) -> None:
        self._calls.get(timeout=15)

    def end_calls(self, count: int) -> None:
        self._may_return.release(count)

    def start(self, function: Callable[[], Awaitable[object]]) -> None:
        async def call(run: TaskContext) -> None:
            enter(run)
            await function()

        def start_all() -> None:
            for token in range(RUN_COUNT):
                run = TaskContext(bytes(16), token, "work", "slow", 1, {})
                run.cancel()
                self._places.append(RunPlace(run, asyncio.create_task(call(run)), is_stopped=True))

        self.shared.loop().call_soon_threadsafe(start_all)

    def find_hang(self) -> Hang:
        self.poll()  # the first poll only sends the ping
        return self.poll()

    def poll(self) -> Hang:
        hang = self._finder.find(Load(self._places, [], RUN_COUNT, success_count=0), RUN_COUNT)
        assert hang is not None
        return hang


@pytest.fixture(params=["asyncio", "uvloop"])
def runs(request: pytest.FixtureRequest) -> Iterator[StoppedRuns]:
    runs = StoppedRuns()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(asyncio, "new_event_loop", pytest.importorskip(request.param).new_event_loop)
        runs.shared.loop()
    yield runs
    runs.end_calls(100)
    runs.shared.close()


def test_a_loop_that_moves_to_another_run_makes_progress(runs: StoppedRuns) -> None:
    async def block_once() -> None:
        runs.block()

    runs.start(block_once)
    runs.wait_for_call()
    first = runs.find_hang()
    runs.end_calls(1)
    runs.wait_for_call()
    second = runs.find_hang()
    assert second.progress > first.progress


def test_a_run_that_retries_without_awaiting_makes_no_progress(runs: StoppedRuns) -> None:
    async def block_twice() -> None:
        runs.block()
        runs.block()

    runs.start(block_twice)
    runs.wait_for_call()
    first = runs.find_hang()
    runs.end_calls(1)
    runs.wait_for_call()
    second = runs.find_hang()
    assert second.identity == first.identity
    assert second.progress == first.progress


def test_a_stall_of_the_loop_does_not_end_the_hang_of_runs_in_all_slots(runs: StoppedRuns) -> None:
    async def block_once_and_wait() -> None:
        runs.block()
        await asyncio.Event().wait()

    runs.start(block_once_and_wait)
    runs.wait_for_call()
    during_stall = runs.find_hang()
    runs.end_calls(RUN_COUNT)
    after_stall = until(lambda: "slots" in (hang := runs.poll()).cause and hang)
    assert "loop" in during_stall.cause
    assert after_stall.identity == during_stall.identity


@pytest.mark.parametrize(("pool_size", "is_used_up"), [(RUN_COUNT, True), (RUN_COUNT + 1, False)])
def test_calls_are_measured_against_the_default_pool_that_the_app_has_set(
    runs: StoppedRuns, pool_size: int, is_used_up: bool
) -> None:
    runs.shared.loop().set_default_executor(ThreadPoolExecutor(pool_size))
    runs.start(lambda: asyncio.to_thread(runs.block))
    for _ in range(RUN_COUNT):
        runs.wait_for_call()
    assert runs.shared.thread_calls.has_used_up_pool() is is_used_up
