"""Workers of an app: functions by name, in processes, threads and coroutines."""

import json
import os
from pathlib import Path
from typing import Any

import msgpack
import pytest

from taskq import Worker, WorkerError
from taskq.commands import Nack
from tests.waiting import until_async

KINDS = ["process", "thread", "coroutine"]


@pytest.mark.parametrize("executor", KINDS)
async def test_every_executor_runs_every_kind_of_function(
    work: Any, tried: Any, executor: str
) -> None:
    await work("shop:app", concurrency=2, executor=executor)
    assert (await tried(2, kwargs={"b": 3}, name="add")).result == b"5"
    packed = msgpack.packb({"args": [b"abc"]})
    size = await tried(payload=packed, headers={"content-type": "application/msgpack"}, name="size")
    assert msgpack.unpackb(size.result, strict_map_key=False) == {1: 3}
    assert (await tried(payload=b"\xff\0", name="reverse")).result == b"\0\xff"
    places = [json.loads((await tried(name=name)).result) for name in ("where", "where_async")]
    if executor == "process":
        assert all(pid != os.getpid() for pid, _ in places)
        assert [name for _, name in places] == ["MainThread", "taskq-coroutines"]
        return
    assert all(pid == os.getpid() and name != "MainThread" for pid, name in places)
    names = [name for _, name in places]
    assert names[0].startswith("taskq-task-")
    assert names[1] == "taskq-coroutines"


def test_queues_default_to_those_of_the_tasks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(str(Path(__file__).parent))
    assert Worker(None, "shop:app", executor="thread").queues == ["work"]
    with pytest.raises(WorkerError, match="name at least one queue"):
        Worker(None, "functions:add", executor="thread")


async def test_an_unknown_name_is_given_back_again_and_again(cluster: Any, start: Any) -> None:
    await start("shop:app", concurrency=2, executor="thread")
    task = cluster.submit(1, name="of.the.next.version")
    release = Nack(task.task_id, task.token, 1_000, unknown_task=True)
    for count in range(1, 12):  # the cluster counts, not the worker
        await until_async(lambda count=count: cluster.unknown == [release] * count)
        cluster.ready.put_nowait(task)  # claimed again
    known = cluster.submit(1, name="add")
    assert (await cluster.outcome(known)).ok
    assert cluster.released == [task.token] * len(cluster.unknown)
    assert list(cluster.outcomes) == [known.token]
