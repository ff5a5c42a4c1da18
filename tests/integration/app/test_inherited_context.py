"""A pool's thread does not keep the context of the task that has started it."""

import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.lengthy

PROGRAM = """
import asyncio, contextvars, taskq
from concurrent.futures import ThreadPoolExecutor
from taskq.testing import Broker

class CopyingPool(ThreadPoolExecutor):
    def submit(self, function):
        return super().submit(contextvars.copy_context().run, function)

own_pool = ThreadPoolExecutor(1)
direct_pool = ThreadPoolExecutor(1)
copying_pool = CopyingPool(1)

def seen():
    try:
        return taskq.current_task().id
    except LookupError:
        return None

def whose(task_id):
    return {None: "none", taskq.current_task().id: "own"}.get(task_id, "other")

with Broker() as broker, taskq.App(broker.url) as app:
    @app.task
    async def in_loop():
        run = asyncio.get_running_loop().run_in_executor
        print(whose(await run(None, seen)), whose(await run(own_pool, seen)))
        print(whose(await asyncio.to_thread(seen)))

    @app.task
    def directly():
        print(whose(direct_pool.submit(seen).result()), whose(copying_pool.submit(seen).result()))

    for task in (in_loop, directly) * 2:
        task.submit()
        broker.run(app)
"""


def test_pools_behave_as_without_inheritance() -> None:
    environment = {**os.environ, "PYTHON_THREAD_INHERIT_CONTEXT": "1"}
    command = [sys.executable, "-c", PROGRAM]
    output = subprocess.check_output(command, env=environment, text=True, timeout=120)
    assert output.splitlines() == ["none none", "own", "none own"] * 2
