"""A small volume is filled through each feature. After a deletion the node accepts submits again,
by itself and with the default interval of compactions."""

import asyncio
import shutil
import socket
import subprocess
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, closing
from itertools import count
from os import urandom
from pathlib import Path
from typing import Any

import pytest

from chaos.live.cluster import LiveCluster
from chaos.live.gauges import folder_bytes, metrics
from chaos.live.node import LiveNode
from cluster.storage.errors import StorageFailed
from cluster.storage.state.state_store import StateStore
from taskq import AsyncClient
from taskq.commands import ClaimTask, GetCluster, SubmitTask, TaskResult
from taskq.errors import TaskqError
from taskq.limits import MIB
from taskq.machine.features import FAMILIES
from taskq.messages.output import Part, Write, WriteOutput
from taskq.messages.schedules import PutSchedule
from taskq.messages.steps import PutSteps, StepResult, Timer, Wait
from tests.waiting import until_async

pytestmark = pytest.mark.root

SIZE, RESERVE, STATE_SIZE = 128 * MIB, 48 * MIB, 7 * MIB
SETTINGS = {"persistence.disk_reserve_bytes": RESERVE}
VALUE = bytes(60_000)
DAY_MS = 86_400_000


@pytest.fixture
def volume() -> Iterator[Callable[[Path], None]]:
    """Mounts a volume of `SIZE` bytes."""
    with ExitStack() as stack:

        def mount(place: Path) -> None:
            place.mkdir(parents=True, exist_ok=True)
            words = ["mount", "-t", "tmpfs", "-o", f"size={SIZE}", "taskq", str(place)]
            subprocess.run(words, check=True)
            stack.callback(subprocess.run, ["umount", "--lazy", place], check=True)

        yield mount


def leave_free(place: Path, size: int) -> None:
    total = shutil.disk_usage(place).used + size
    subprocess.run(["mount", "-o", f"remount,size={total}", place], check=True)


async def until_metrics(node: LiveNode, holds: Callable[[dict[str, float]], object]) -> None:
    sizes: dict[str, float] = {}

    async def is_so() -> object:
        found = await metrics(node)
        sizes.update({name: value for name, value in found.items() if name.endswith("_bytes")})
        return holds(found)

    await until_async(is_so, within_secs=30, seen=lambda: f"{sizes}\n{node.log_tail()}")


class Load:
    """Each method in `FEATURES` stores about the size of `VALUE`."""

    def __init__(self, client: AsyncClient, receiver: str = "") -> None:
        self.client = client
        self._receiver = receiver
        self._worker, self._numbers = urandom(16), count(1)

    async def fill(self, store: Callable[[Load], Awaitable[None]]) -> None:
        for _ in range(STATE_SIZE // len(VALUE)):
            await store(self)

    async def delete(self) -> None:
        for queue in "q", "taskq.webhooks":
            await self.client.actions.cancel(queue=queue)
            await self.client.actions.delete(queue=queue)
        await self.client.maps["m"].clear()
        for one in await self.client.schedules.list():
            await self.client.schedules.delete(one.name)

    async def run(self, queue: str = "q", payload: bytes = b"", **options: Any) -> Any:
        await self.client.submit(queue, payload, **options)
        number = next(self._numbers)
        (task,) = (await self.client.call(ClaimTask(self._worker, number, number, [queue]))).tasks
        return task.task_id, task.token

    async def tasks(self) -> None:
        await self.client.call(SubmitTask(urandom(16), "q", payload=VALUE))

    async def results(self, **options: Any) -> None:
        await self.client.call(TaskResult(*await self.run(**options), True, VALUE))

    async def dead_letters(self) -> None:
        await self.client.call(TaskResult(*await self.run("q", VALUE), False, retry=False))

    async def tags(self) -> None:
        tags = ([urandom(60).hex() for _ in range(16)] for _ in range(20))
        await asyncio.gather(*(self.client.submit("q", tags=one) for one in tags))

    async def flow(self) -> None:
        name = urandom(30).hex()
        await self.client.submit("q", VALUE, unique=name, lane=name, lane_concurrency=1)

    async def schedules(self) -> None:
        await self.client.call(PutSchedule(urandom(8).hex(), "q", every_ms=DAY_MS, payload=VALUE))

    async def maps(self) -> None:
        await self.client.maps["m"].set(urandom(8).hex(), VALUE)

    async def steps(self) -> None:
        run = await self.run()
        await self.client.call(PutSteps(*run, [StepResult("one", value=VALUE)]))
        await self.client.call(TaskResult(*run, True))

    async def signals(self) -> None:
        task = await self.client.submit("q")
        await self.client.steps.signal(task.id, "news", VALUE)

    async def output(self) -> None:
        run = await self.run()
        await self.client.call(WriteOutput([Write(*run, 1, [Part("", [VALUE])])]))
        await self.client.call(TaskResult(*run, True))

    async def webhooks(self) -> None:
        await self.results(notify=self._receiver)

    FEATURES = (
        *(tasks, results, dead_letters, tags, flow, schedules),
        *(maps, steps, signals, output, webhooks),
    )


async def make_full(node: LiveNode) -> None:
    """Shrinks the volume until the space of the log alone does not lift it above its reserve."""
    await until_metrics(node, lambda found: found["tq_state_disk_bytes"] > STATE_SIZE - MIB)
    leave_free(node.folder, RESERVE - folder_bytes(node.folder / "log") - MIB)
    await until_metrics(node, lambda found: found["tq_growth_refused"])


async def comes_back(node: LiveNode) -> None:
    await until_metrics(
        node,
        lambda found: (
            not found["tq_growth_refused"]
            and 0 < found["tq_state_live_bytes"] < MIB
            and folder_bytes(node.folder) < 4 * MIB
        ),
    )


async def leveled(client: AsyncClient) -> None:
    while (await client.call(GetCluster())).level < 3:  # noqa: ASYNC110
        await asyncio.sleep(0.05)


async def fill_and_delete(node: LiveNode, store: Callable[[Load], Awaitable[None]]) -> None:
    node.spawn()
    await node.serving()
    async with AsyncClient(node.url) as client:
        load = Load(client, str(node.settings.get("webhooks.allowed_hosts")))
        await leveled(client)
        await client.call(Wait(*await load.run("old"), 0, 1, timers=[Timer("nap", DAY_MS)]))
        await client.submit("old")
        await load.fill(store)
        await make_full(node)
        with pytest.raises(TaskqError):
            await client.submit("q", timeout=0.1)
        await load.delete()
        await comes_back(node)
        old = {one.state.name async for one in client.tasks(queue="old")}
        assert old == {"SCHEDULED", "READY"}
        await store(load)
    await asyncio.to_thread(node.terminate)
    with closing(StateStore.open(node.folder / "state")) as state:
        assert {key[:1] for key, _ in state.iterate()} <= FAMILIES


@pytest.mark.parametrize("first", range(0, len(Load.FEATURES), 4))
async def test_each_feature_beside_an_old_task_and_a_sleeping_workflow(
    tmp_path: Path, volume: Callable[[Path], None], first: int
) -> None:
    """Four nodes at a time, because each mostly waits."""
    with ExitStack() as stack:
        async with asyncio.TaskGroup() as group:
            for store in Load.FEATURES[first : first + 4]:
                node = stack.enter_context(LiveNode(tmp_path / store.__name__, SETTINGS))
                volume(node.folder)
                if store is Load.webhooks:
                    silent = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
                    node.settings |= {
                        "webhooks.allowed_hosts": f"http://127.0.0.1:{silent.getsockname()[1]}",
                        "webhooks.own_networks": "127.0.0.1",
                        "webhooks.secret": "of this experiment only",
                    }
                group.create_task(fill_and_delete(node, store))


async def test_all_members_get_their_space_back_and_the_log_stays_for_an_absent_one(
    tmp_path: Path, volume: Callable[[Path], None]
) -> None:
    with LiveCluster(tmp_path, 3, SETTINGS) as cluster:
        for node in cluster.nodes.values():
            volume(node.folder)
        cluster.start()
        await cluster.whole()
        async with AsyncClient(cluster.url) as client:
            load = Load(client)
            await leveled(client)
            await load.fill(Load.steps)
            absent = cluster.nodes[min(set(cluster.nodes) - {await cluster.leader()})]
            absent.terminate()
            await load.fill(Load.maps)
            present = [node for node in cluster.nodes.values() if node is not absent]
            await asyncio.gather(*map(make_full, present))
            for node in present:
                await until_metrics(node, lambda found: found["tq_state_live_bytes"] > STATE_SIZE)
                assert folder_bytes(node.folder / "log") > 2 * STATE_SIZE - MIB
            absent.spawn()
            await absent.serving()
            await until_metrics(
                absent, lambda found: found["tq_state_disk_bytes"] > 2 * STATE_SIZE - MIB
            )
            await make_full(absent)
            await load.delete()
            await asyncio.gather(*map(comes_back, cluster.nodes.values()))
            await load.tasks()


async def test_what_an_earlier_process_left_on_a_volume_that_is_nearly_at_zero(
    tmp_path: Path, volume: Callable[[Path], None]
) -> None:
    settings = {"persistence.disk_reserve_bytes": 20 * MIB, "persistence.auto_compact": False}
    with LiveNode(tmp_path, settings) as node:
        volume(node.folder)
        node.spawn()
        await node.serving()
        async with AsyncClient(node.url) as client:
            load = Load(client)
            await leveled(client)
            await load.fill(Load.output)
            await load.fill(Load.steps)
            await until_metrics(
                node, lambda found: found["tq_state_disk_bytes"] > 2 * STATE_SIZE - MIB
            )
            await load.delete()
            node.terminate()
            node.settings["persistence.auto_compact"] = True
            node.spawn()
            await node.serving()
            leave_free(node.folder, MIB)
            await comes_back(node)
            await load.tasks()


async def test_a_small_reserve_leaves_room_to_merge(
    tmp_path: Path, volume: Callable[[Path], None]
) -> None:
    with LiveNode(tmp_path, {"persistence.disk_reserve_bytes": MIB}) as node:
        volume(node.folder)
        node.spawn()
        await node.serving()
        async with AsyncClient(node.url) as client:
            await leveled(client)
            with pytest.raises(TaskqError, match="needed to compact"):  # noqa: PT012
                while True:  # Waiting tasks could take only a third of the volume.
                    handle = await client.submit("q", 4 * VALUE, keep_args=True, retry_full=False)
                    await handle.cancel()
            await Load(client).delete()
            await until_metrics(node, lambda found: found["tq_state_disk_bytes"] < MIB)
            await until_metrics(node, lambda found: not found["tq_growth_refused"])
            await client.submit("q", VALUE)


def test_a_merge_that_fills_the_volume_leaves_room_to_open_it_again(
    tmp_path: Path, volume: Callable[[Path], None]
) -> None:
    volume(tmp_path)
    keys = [urandom(16) for _ in range(500)]
    with closing(StateStore.open(tmp_path / "state")) as state:
        state.write(dict.fromkeys(keys, VALUE), 1, (1, 1), 0)
        state.write(dict.fromkeys(keys[::2]), 2, (1, 1), 0)
    with closing(StateStore.open(tmp_path / "state")) as state:
        leave_free(tmp_path, 10 * MIB)
        with pytest.raises(StorageFailed, match="filled the disk"):
            list(state.compactor.steps(lambda: shutil.disk_usage(tmp_path).free))
    with closing(StateStore.open(tmp_path / "state")) as state:
        assert [key for key, _ in state.iterate()] == sorted(keys[1::2])
