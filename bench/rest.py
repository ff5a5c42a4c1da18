"""Compares REST and gRPC with the binary protocol: `python -m bench.rest [--secs 2] [--runs 3]`.

It measures submits per second through REST and gRPC, with 1 or 100 tasks per request and 32
concurrent requests.

It also measures the cost of an idle gateway. Single submits through the binary protocol alternate
between nodes with and without a gateway, and the median ratio is reported.
"""

import argparse
import asyncio
import json
import tempfile
import time
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

import grpc
import psutil

from bench.harness.broker import Broker
from bench.harness.loads import requests
from bench.report.record import finish
from chaos.ports import free_port
from cluster.gateway.grpc.messages import class_of
from cluster.gateway.grpc.schema import PACKAGE, SERVICE
from taskq import AsyncClient

CONNECTION_COUNT = 32
BATCH_COUNT = 100
# Many short pairs: what else runs on the machine changes from second to second.
PAIR_COUNT = 40
PAIR_SECS = 0.5
TASK = {"name": "f", "args": ["p" * 90]}
GRPC_TASK = {"queue": "grpc", "name": "f", "payload": b"p" * 100}


def request(body: object) -> bytes:
    """A submit as it travels."""
    content = json.dumps(body).encode()
    head = (
        "POST /v1/queues/rest/tasks HTTP/1.1\r\nHost: localhost\r\n"
        f"Content-Type: application/json\r\nContent-Length: {len(content)}\r\n\r\n"
    )
    return head.encode() + content


async def submits(address: str, body: object, secs: float) -> float:
    """Requests per second."""
    host, _, port = address.rpartition(":")
    sent = request(body)
    count = 0
    end = time.perf_counter() + secs

    async def client() -> None:
        nonlocal count
        reader, writer = await asyncio.open_connection(host, int(port))
        while time.perf_counter() < end:
            writer.write(sent)
            head = await reader.readuntil(b"\r\n\r\n")
            assert head.startswith(b"HTTP/1.1 20"), head
            size = int(head.lower().partition(b"content-length:")[2].partition(b"\r\n")[0])
            await reader.readexactly(size)
            count += 1
        writer.close()

    began = time.perf_counter()
    await asyncio.gather(*(client() for _ in range(CONNECTION_COUNT)))
    return count / (time.perf_counter() - began)


async def calls(address: str, name: str, fields: dict[str, Any], secs: float) -> float:
    """Calls per second by gRPC, over one channel."""
    sent = class_of(f"{name}Request")(**fields).SerializeToString()
    async with grpc.aio.insecure_channel(address, [("grpc.enable_http_proxy", 0)]) as channel:
        await channel.channel_ready()
        call: Any = channel.unary_unary(f"/{PACKAGE}.{SERVICE}/{name}", None, None)
        began = time.perf_counter()

        async def client() -> int:
            count = 0
            while time.perf_counter() < began + secs:
                await call(sent)
                count += 1
            return count

        counts = await asyncio.gather(*(client() for _ in range(CONNECTION_COUNT)))
        return sum(counts) / (time.perf_counter() - began)


async def on_the_port(broker: Broker, secs: float) -> tuple[float, float]:
    """Single submits per second on the port for clients, and the node's processor time for each."""
    before = broker.cpu_secs()
    async with AsyncClient(f"taskq://{broker.address}") as client:
        found = await requests(client, "port", secs)
    return found.count / found.secs, (broker.cpu_secs() - before) / found.count


async def idle_cost(beside: Broker, alone: Broker, pairs: int) -> dict[str, Any]:
    """`beside`: a node with its gateway; `alone`: one without."""
    assert not psutil.Process(alone.pid).children(), "it must have no gateway"
    ratios, cpu_ratios = [], []
    for number in range(pairs + 1):
        pair = (beside, alone) if number % 2 else (alone, beside)
        rates = {broker: await on_the_port(broker, PAIR_SECS) for broker in pair}
        if number:  # the first pair warms up
            (rate, cpu), (rate_alone, cpu_alone) = rates[beside], rates[alone]
            ratios.append(round(rate / rate_alone, 3))
            cpu_ratios.append(cpu / cpu_alone)
    found: dict[str, Any] = {"idle_ratio": round(median(ratios), 3), "ratios": ratios}
    found["idle_cpu_ratio"] = round(median(cpu_ratios), 3)
    return found


async def api_rates(beside: Broker, grpc_address: str, secs: float, runs: int) -> dict[str, Any]:
    """Tasks per second. `..._us`: processor time that the gateway spends on a task."""
    found: dict[str, Any] = {}
    (gateway,) = psutil.Process(beside.pid).children()
    many, grpc_many = ({"tasks": [task] * BATCH_COUNT} for task in (TASK, GRPC_TASK))
    loads = (
        ("single", partial(submits, beside.rest, TASK), 1),
        ("batch", partial(submits, beside.rest, many), BATCH_COUNT),
        ("grpc_single", partial(calls, grpc_address, "SubmitTask", GRPC_TASK), 1),
        ("grpc_batch", partial(calls, grpc_address, "SubmitTasks", grpc_many), BATCH_COUNT),
    )
    for name, load, each in loads:
        measured, spent = [], []
        for _ in range(runs + 1):
            before, began = _cpu_secs(gateway), time.perf_counter()
            rate = await load(secs) * each
            measured.append(rate)
            count = rate * (time.perf_counter() - began)
            spent.append((_cpu_secs(gateway) - before) / count * 1e6)
        found[f"{name}_rate"] = round(median(measured[1:]))
        found[f"{name}_us"] = round(median(spent[1:]), 1)
    return found


def _cpu_secs(process: psutil.Process) -> float:
    times = process.cpu_times()
    return float(times.user + times.system)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--secs", type=float, default=2)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--pairs", type=int, default=PAIR_COUNT)
    parser.add_argument("--no-keep", action="store_true", help="do not add it to the results")
    given = parser.parse_args()
    room = {"broker.queue_depth_threshold": 100_000_000, "broker.queue_bytes_threshold": "100GiB"}
    with tempfile.TemporaryDirectory() as directory:
        rest = {"api.enable_rest": "true", "api.rest_port": free_port()}
        port = free_port()
        apis = {**rest, "api.enable_grpc": "true", "api.grpc_port": port}
        beside = Broker(Path(directory) / "beside", {**room, **apis})
        alone = Broker(Path(directory) / "alone", {**room, "api.enable_grpc": "false"})
        try:
            beside.wait()
            alone.wait()
            # Its gateway has started when it answers.
            asyncio.run(submits(beside.rest, TASK, 0.1))
            found = asyncio.run(idle_cost(beside, alone, given.pairs))
            found |= asyncio.run(api_rates(beside, f"127.0.0.1:{port}", given.secs, given.runs))
        finally:
            beside.stop()
            alone.stop()
    finish("rest", found, keep=not given.no_keep)


if __name__ == "__main__":
    main()
