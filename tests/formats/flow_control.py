"""Uses all features of level 2, with the client of a release.

`python -m tests.formats.flow_control URL FILE` writes to FILE, as MessagePack, the runs that it
leaves under way and all that a client can then find out.
"""

import sys
from pathlib import Path
from typing import NamedTuple

import msgpack

from taskq import Client, TaskSpec, commands
from taskq.messages import flow, maps, schedules
from tests.formats.work import told

WORKER = b"w" * 16
HOUR_MS = 3_600_000


class Run(NamedTuple):
    task_id: bytes
    token: int
    payload: bytes


def claim(client, number, queue="q"):
    claiming = commands.ClaimTask(WORKER, number, number, [queue], 10, 0, HOUR_MS)
    return {
        task.payload: Run(task.task_id, task.token, task.payload)
        for task in client.call(claiming).tasks
    }


def complete(client, *runs):
    for run in runs:
        client.call(commands.TaskResult(run.task_id, run.token, True, run.payload))


def fill(client):
    """Returns the runs that are under way."""
    client.call(commands.RegisterWorker(WORKER, "worker", 10, HOUR_MS))
    client.limits.put("api", rate="100/h", concurrency=1)
    client.lanes.weight("heavy", 3)
    client.call(flow.BlockTasks("blocked", note="a bug"))
    client.submit("q", b"kept", unique="kept", unique_for=3600)
    client.submit("q", b"dead", unique="dead", lane="heavy")
    client.submit("q", b"holder", unique="key")
    client.submit("q", b"limited 1", limits=["api"], lane="heavy")
    client.submit("q", b"limited 2", limits=["api"], lane="light")
    client.submit("q", b"alone 1", lane="one", lane_concurrency=1)
    client.submit("q", b"alone 2", lane="one", lane_concurrency=1)
    client.submit("q", b"blocked", name="blocked")
    runs = claim(client, 1)
    complete(client, runs.pop(b"kept"))
    client.call(commands.TaskResult(*runs.pop(b"dead")[:2], False, None, "no", False))
    client.submit("q", b"successor", unique="key", on_conflict="replace")
    for payload in (b"first", b"last"):
        client.submit("later", payload, unique="debounced", debounce=3600)
    client.schedules.put("daily", TaskSpec(queue="ticks", payload=b"tick"), every=86_400)
    client.schedules.put("paused", TaskSpec(queue="ticks"), cron="0 3 * * *").pause("why")
    client.schedules["daily"].trigger()
    client.maps["m"].set("lasting", b"x" * 5_000)
    client.maps["m"].set("passing", b"y", ttl=3600)
    client.maps["m"].add("count", 7)
    return runs


def everything(client):
    """What a client can find out. Fields that later versions add are left out."""
    tasks = client.call(commands.ListTasks()).tasks
    views = client.call(schedules.ListSchedules()).schedules
    found = {
        # The date of a delay moves by the time for which no node runs.
        "tasks": [told(task._replace(due_wall_ms=0)) for task in tasks],
        "payloads": [
            client.call(commands.DescribeTask(task.task_id, 99)).payload for task in tasks
        ],
        "limits": [limit[:7] for limit in client.call(flow.ListLimits()).limits],
        "lanes": [lane[:6] for lane in client.call(flow.ListLanes()).lanes],
        "blocks": [block[:6] for block in client.call(flow.ListBlocks()).blocks],
        "schedules": [view[:16] for view in views],
        "map": client.call(maps.ListKeys("m")).pairs,
    }
    return msgpack.unpackb(msgpack.packb(found))  # as lists, like the file that `main` writes


def main(url, target):
    with Client(url) as client:
        assert client.call(commands.GetCluster()).level == 2
        runs = fill(client)
        Path(target).write_bytes(msgpack.packb([list(runs.values()), everything(client)]))


if __name__ == "__main__":
    main(*sys.argv[1:])
