"""Measures how a noisy tenant affects a quiet one on the same gateway: `python -m bench.tenants`.

The quiet tenant submits, claims and completes tasks through REST, and times each request. It begins
a task every 20 ms, even if the previous one is unfinished.

The noisy tenant runs in another process during every second turn. It keeps 800 calls waiting, ends
50 tasks per second whose webhook receivers are down, and continuously sends bodies of the maximum
size. The goal is that it at most doubles the quiet tenant's median p99 latency.
"""

import argparse
import asyncio
import json
import resource
import socket
import sys
import tempfile
import time
from hashlib import sha256
from multiprocessing import Pipe, get_context
from multiprocessing.connection import Connection
from pathlib import Path
from statistics import median
from typing import Any

from bench.harness.broker import Broker
from bench.report.alone import TENANTS_GOAL
from bench.report.record import finish
from cluster.config.groups import Api
from taskq import Client
from taskq.limits import KIB, MIB, WEBHOOK_QUEUE

PARTS = ("waiting", "webhooks", "bodies")
WAITING_COUNT = 800
TASK_SECS = 0.02
# The noisy tenant ends so many tasks with a webhook, so often.
ENDED_COUNT, ENDED_SECS = 5, 0.1
# For the node to finish what the noisy tenant has left.
SETTLE_SECS = 2.0
# Name of a key -> its queues. Each is an admin of them.
KEYS = {"quiet": "quiet*", "noisy": "noisy*", "operator": "*"}


def key_of(name: str) -> str:
    return f"tq_{name}_{'k' * 24}"


class Tenant:
    """A client of the REST port, which opens as many connections as it needs."""

    def __init__(self, address: str, name: str) -> None:
        host, _, port = address.rpartition(":")
        self._place = host, int(port)
        self._key = key_of(name)
        self._idle: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []

    async def ask(self, method: str, path: str, body: object = None) -> Any:
        """The JSON of the response. `body`: bytes as they are, anything else as JSON."""
        content = body if isinstance(body, bytes) else json.dumps(body).encode() if body else b""
        head = (
            f"{method} {path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {self._key}\r\n"
            f"Content-Type: application/json\r\nContent-Length: {len(content)}\r\n\r\n"
        ).encode()
        idle = self._idle
        reader, writer = idle.pop() if idle else await asyncio.open_connection(*self._place)
        try:
            writer.write(head + content[: 256 * KIB])
            for start in range(256 * KIB, len(content), 256 * KIB):
                await writer.drain()
                writer.write(content[start : start + 256 * KIB])
            head = await reader.readuntil(b"\r\n\r\n")
            size = int(head.lower().partition(b"content-length:")[2].partition(b"\r\n")[0])
            answer = await reader.readexactly(size)
        except BaseException:
            writer.transport.abort()
            raise
        assert head.startswith(b"HTTP/1.1 20"), answer
        idle.append((reader, writer))
        return json.loads(answer)

    def close(self) -> None:
        for _, writer in self._idle:
            writer.close()


# --- the quiet tenant -----------------------------------------------------------------------------


async def quiet_turn(address: str, secs: float) -> list[float]:
    """Seconds that each request took, sorted."""
    tenant, taken = Tenant(address, "quiet"), []

    async def timed(path: str, body: object) -> Any:
        began = time.perf_counter()
        answer = await tenant.ask("POST", path, body)
        taken.append(time.perf_counter() - began)
        return answer

    async def life() -> None:
        await timed("/v1/queues/quiet/tasks", {"name": "f", "args": ["p" * 90]})
        (task,) = (await timed("/v1/queues/quiet/claims", {"max_tasks": 1}))["tasks"]
        await timed(f"/v1/claims/{task['claim']}/complete", {"result": 1})

    began = time.perf_counter()
    async with asyncio.TaskGroup() as lives:
        for number in range(round(secs / TASK_SECS)):
            await asyncio.sleep(began + number * TASK_SECS - time.perf_counter())
            lives.create_task(life())
    tenant.close()
    return sorted(taken)


# --- the noisy tenant -----------------------------------------------------------------------------


def largest_body() -> bytes:
    """Nearly `api.body_size_max`, of tasks with nearly the largest payload. They expire at once."""
    size = MIB - KIB
    count = Api().body_size_max // MIB
    tasks = [{"name": "f", "ttl": 0.1, "args": ["p" * size]}] * count
    return json.dumps({"tasks": tasks}).encode()


class Noise:
    """What the noisy tenant does. `receivers`: URLs at which nobody answers."""

    def __init__(self, address: str, receivers: list[str]) -> None:
        self._tenant = Tenant(address, "noisy")
        self._receivers = receivers
        self._body = largest_body()
        self._sent_size = 0
        self._sending = asyncio.Lock()

    async def waiting(self, group: asyncio.TaskGroup) -> None:
        """Half of the calls wait for a task to claim, half for the end of a task."""
        ask = self._tenant.ask
        task_id = (await ask("POST", "/v1/queues/noisy.slow/tasks", {"name": "f"}))["task_id"]
        for _ in range(WAITING_COUNT // 2):
            group.create_task(ask("POST", "/v1/queues/noisy.empty/claims", {"wait": 300}))
            group.create_task(ask("GET", f"/v1/tasks/{task_id}?wait=300"))
            await asyncio.sleep(0.002)

    async def webhooks(self, _: asyncio.TaskGroup) -> None:
        """Tasks that expire at once, and so call their receiver."""
        while True:
            for url in self._receivers:
                tasks = [{"name": "f", "ttl": 0.01, "notify": url}] * ENDED_COUNT
                await self._tenant.ask("POST", "/v1/queues/noisy.told/tasks", {"tasks": tasks})
                await asyncio.sleep(ENDED_SECS)

    async def bodies(self, _: asyncio.TaskGroup) -> None:
        """The largest bodies, without a pause."""
        while True:
            async with self._sending:
                reply = await self._tenant.ask("POST", "/v1/queues/noisy.large/tasks", self._body)
            assert all("task_id" in one for one in reply["answers"]), reply
            self._sent_size += len(self._body)

    async def turn(self, parts: list[str], pipe: Connection) -> float:
        """Until the pipe says so. Bytes of large bodies that were taken, per second."""
        began, self._sent_size = time.perf_counter(), 0
        try:
            async with asyncio.TaskGroup() as group:
                if "waiting" in parts:
                    await self.waiting(group)
                for part in set(parts) - {"waiting"}:
                    group.create_task(getattr(self, part)(group))
                began = time.perf_counter()
                await asyncio.sleep(SETTLE_SECS)
                pipe.send("noisy")
                await asyncio.to_thread(pipe.recv)
                async with self._sending:  # the last body counts, too
                    raise InterruptedError
        except* InterruptedError:
            self._tenant.close()
        return self._sent_size / (time.perf_counter() - began)


def make_noise(address: str, receivers: list[str], parts: list[str], pipe: Connection) -> None:
    """The noisy tenant's process: one turn for each "go"."""
    while pipe.recv() == "go":
        pipe.send(asyncio.run(Noise(address, receivers).turn(parts, pipe)))


# --- the turns ------------------------------------------------------------------------------------


def measure(broker: Broker, receivers: list[str], given: argparse.Namespace) -> dict[str, Any]:
    """Turns alone and beside the noisy tenant. The first pair warms up."""
    ours, theirs = Pipe()
    arguments = broker.rest, receivers, given.only, theirs
    noisy = get_context("spawn").Process(target=make_noise, args=arguments, daemon=True)
    noisy.start()
    theirs.close()
    pairs, rates = [], []
    with Client(f"taskq://{key_of('operator')}@{broker.address}") as operator:
        for number in range(given.turns + 1):
            alone = asyncio.run(quiet_turn(broker.rest, given.secs))
            if number and "webhooks" in given.only:
                operator.resume_queue(WEBHOOK_QUEUE)
            ours.send("go")
            ours.recv()
            beside = asyncio.run(quiet_turn(broker.rest, given.secs))
            ours.send("stop")
            rates.append(ours.recv())
            if "webhooks" in given.only:
                operator.pause_queue(WEBHOOK_QUEUE)  # its deliveries stay for the next turn
            time.sleep(SETTLE_SECS)
            pairs.append((alone, beside))
            print(f"p99 {ms_at(alone, 0.99)} ms alone, {ms_at(beside, 0.99)} ms", file=sys.stderr)
    ours.send("end")
    noisy.join()
    found: dict[str, Any] = {"noisy_mib_per_sec": round(median(rates[1:]) / MIB, 1)}
    for name, turns in zip(("alone", "beside"), zip(*pairs[1:], strict=True), strict=True):
        found[f"{name}_p50_ms"] = round(median(ms_at(one, 0.5) for one in turns), 2)
        found[f"{name}_p99s_ms"] = [ms_at(one, 0.99) for one in turns]
        found[f"{name}_p99_ms"] = round(median(found[f"{name}_p99s_ms"]), 2)
    found["ratio"] = round(found["beside_p99_ms"] / found["alone_p99_ms"], 2)
    return found


def ms_at(taken: list[float], share: float) -> float:
    return round(taken[int(len(taken) * share)] * 1000, 2)


def settings(receivers: list[str]) -> dict[str, Any]:
    keys = [
        {
            "name": name,
            "role": "admin",
            "queues": queues,
            "hash": f"sha256:{sha256(key_of(name).encode()).hexdigest()}",
        }
        for name, queues in KEYS.items()
    ]
    return {
        "api.enable_rest": "true",
        "auth.enabled": "true",
        "auth.api_keys": json.dumps(keys),
        "webhooks.allowed_hosts": json.dumps(receivers),
        "webhooks.own_networks": "127.0.0.1",
        "webhooks.secret": "a secret for measuring",
    }


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--turns", type=int, default=5)
    parser.add_argument("--secs", type=float, default=5)
    parser.add_argument("--only", nargs="*", choices=PARTS, default=list(PARTS))
    parser.add_argument("--no-keep", action="store_true", help="do not add it to the results")
    given = parser.parse_args()
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(most, 65_536), most))
    # One receiver takes connections and never answers; the other refuses them.
    with socket.create_server(("127.0.0.1", 0)) as silent, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        receivers = [f"http://127.0.0.1:{one.getsockname()[1]}" for one in (silent, closed)]
        with tempfile.TemporaryDirectory() as directory:
            broker = Broker(Path(directory), settings(receivers))
            try:
                broker.wait()
                found = measure(broker, receivers, given)
            finally:
                broker.stop()
    row = finish("tenants", found, keep=not given.no_keep and set(given.only) == set(PARTS))
    return 0 if row["ratio"] <= TENANTS_GOAL else 1


if __name__ == "__main__":
    sys.exit(main())
