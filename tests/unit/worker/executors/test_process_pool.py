"""The pool handles a process that returns a task which the pool believed to be running."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from taskq.functions.interruption import STOPPING_REASON
from taskq.results import ClaimedTask
from taskq.worker.executors.executor import TaskRun, ended_before_start
from taskq.worker.executors.pace import Pace
from taskq.worker.executors.pool import pipe, process_set
from taskq.worker.executors.pool.process_pool import ProcessPool


class ScriptedLauncher(Mock):
    """Connects the pool to a mock instead of a real process."""

    is_forking = False

    async def launch(self, process, mark, stacks):
        self.process = process
        process.kill = Mock()
        process.end = AsyncMock()
        process.connection_made(Mock())
        self.answer(pipe.READY, False)

    def answer(self, *message):
        self.process.pipe_data_received(1, pipe.pack(list(message)))

    async def close(self):
        pass


async def run_ready_callbacks() -> None:
    for _ in range(10):
        await asyncio.sleep(0)


@pytest.mark.parametrize("reason", ["", STOPPING_REASON])
async def test_a_stopped_task_that_comes_back_ends_and_spares_its_process(monkeypatch, reason):
    monkeypatch.setattr(process_set, "Guard", Mock())
    launcher = ScriptedLauncher()
    worker = Mock(queues=[])
    pace = Pace(concurrency=1, prefetch=None)
    pace.ended("short", 0.0)  # Short tasks are sent ahead.
    pool = ProcessPool(launcher, 1, pace, cancel_grace_secs=0.0)
    await pool.start(worker)
    for token in (1, 2):
        task = ClaimedTask(bytes(16), token, "q", "short", b"", {}, 150, 1, 30_000, None, 0)
        pool.run(TaskRun(task, 0.0, None))
    await run_ready_callbacks()

    pool.stop(1, reason)
    launcher.answer(pipe.BACK, [2, 1])  # The process had not started either task.
    await run_ready_callbacks()
    await pool.close()

    assert [run.task.token for run in launcher.process.assigned] == [2]
    worker.run_ended.assert_called_once_with(1, ended_before_start(reason), 0.0)
    launcher.process.kill.assert_not_called()
