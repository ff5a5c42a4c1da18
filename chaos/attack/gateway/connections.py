"""Attacks the gateway with slow connections, and with too many connections."""

import asyncio
import os
import struct
from collections.abc import Collection
from contextlib import suppress

from chaos.attack.gateway.callers import FIRST, OTHERS, Answer, bearer, callers, together
from chaos.attack.gateway.keys import expect
from chaos.attack.scene import GATEWAY_SETTINGS, Scene
from chaos.attack.stranger import Closed, Stranger
from chaos.attack.tries import Tries
from taskq.commands import ClaimTask, GetStats

CONNECTION_COUNT_MAX = GATEWAY_SETTINGS["api.max_connections"]
WAITING_COUNT_MAX = GATEWAY_SETTINGS["api.max_waiting_calls_per_key"]
# A slow request must have ended after this time, with a margin for a busy machine. Seconds.
SLOW_SECS = GATEWAY_SETTINGS["api.request_timeout_secs"] + 10.0
DRIP_SECS = 0.2

_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_DATA, _HEADERS, _SETTINGS, _END_HEADERS = 0, 1, 4, 4


async def slow(scene: Scene, tries: Tries) -> None:
    """Heads, bodies and messages that come a byte at a time."""
    key = scene.keys["producer"]
    post = (
        "POST /v1/queues/slow/tasks HTTP/1.1\r\nHost: localhost\r\n"
        f"Authorization: Bearer {key}\r\nContent-Type: application/json\r\n"
    ).encode()
    beginnings = (
        b"GET /v1/stats HTTP/1.1\r\nX: ",
        post + b"Content-Length: 1000000\r\n\r\n",
        post + b"Transfer-Encoding: chunked\r\n\r\nfffff\r\n",
    )
    drips = [
        _drip(tries, port, beginning, b" ", b"HTTP/1.1 408")
        for port in scene.rest_ports[OTHERS]
        for beginning in beginnings
    ]
    for port in scene.grpc_ports[OTHERS]:
        for method, holder in (("SubmitTask", "producer"), ("Work", "worker")):
            call = _call(f"/taskq.v1.Taskq/{method}", scene.keys[holder])
            beginning = call + _frame(_DATA, 0, 1, struct.pack(">BI", 0, 1_000_000))
            drips.append(
                _drip(tries, port, beginning, _frame(_DATA, 0, 1, b"a"), b"DEADLINE_EXCEEDED")
            )
    await asyncio.gather(*drips)


async def _drip(tries: Tries, port: int, beginning: bytes, drop: bytes, refusal: bytes) -> None:
    async def drip(stranger: Stranger) -> None:
        with suppress(Closed):
            await stranger.throw(beginning)
            while True:
                await asyncio.sleep(DRIP_SECS)
                await stranger.throw(drop)

    async with await Stranger.connect(port) as stranger:
        dripping, said = asyncio.create_task(drip(stranger)), b""
        try:
            async with asyncio.timeout(SLOW_SECS):
                while refusal not in said:
                    said += await stranger.read()
            tries.refuse("too slow")
        except Closed as closed:
            tries.refuse(str(closed))
        except TimeoutError:
            tries.admit(f"a slow request keeps its place: {beginning[:60]!r}, {said[-80:]!r}")
        finally:
            dripping.cancel()


async def many(scene: Scene, tries: Tries) -> None:
    """More connections than a port takes, and more waiting calls than a key may have. A client with
    another key is served meanwhile, or at the latest when silent connections have timed out."""
    await _crowd(scene, tries, scene.grpc_ports[0], _call("/grpc.health.v1.Health/Watch", None))
    await _crowd(scene, tries, scene.rest_ports[0], b"GET /v1/stats HTTP/1.1\r\n")
    await _waiting(scene, tries)


async def _crowd(scene: Scene, tries: Tries, port: int, beginning: bytes) -> None:
    count = CONNECTION_COUNT_MAX + scene.amount.tries
    crowd = await together(Stranger.connect(port) for _ in range(count))
    try:
        for stranger in crowd:
            with suppress(Closed):
                await stranger.throw(beginning)
        async with callers(scene, FIRST) as (http, rpc), asyncio.timeout(SLOW_SECS):
            for caller in (rpc, http):
                while (await caller.ask(scene.keys["producer"], GetStats())).code:  # noqa: ASYNC110
                    await asyncio.sleep(DRIP_SECS)
        ends = [asyncio.create_task(one.is_closed(SLOW_SECS)) for one in crowd]
        for is_closed in await _first(ends, scene.amount.tries):
            tries.judge(is_closed, "closed", "a connection above the limit keeps its place")
        for end in ends:
            end.cancel()
    finally:
        for stranger in crowd:
            stranger.close()


async def _waiting(scene: Scene, tries: Tries) -> None:
    def claim(wait_ms: int) -> ClaimTask:
        return ClaimTask(os.urandom(16), 1, 1, ["ours.none"], 1, wait_ms)

    key, over = scene.keys["our_worker"], scene.amount.tries // 2
    async with callers(scene, FIRST) as (http, rpc):
        waits: list[asyncio.Future[Answer]] = [
            asyncio.ensure_future((rpc if number % 4 else http).ask(key, claim(15_000)))
            for number in range(WAITING_COUNT_MAX + over)
        ]
        expect(tries, await _first(waits, over), "TOO_MANY_REQUESTS")
        for caller in (http, rpc):
            answer = await caller.ask(scene.keys["worker"], claim(1))
            tries.judge(not answer.code, "another key is served", str(answer))
        for wait in waits:
            wait.cancel()
        await asyncio.gather(*waits, return_exceptions=True)
        # Their places are free again once the clients have hung up.
        async with asyncio.timeout(SLOW_SECS):
            while (await rpc.ask(key, claim(1))).code:  # noqa: ASYNC110
                await asyncio.sleep(DRIP_SECS)


async def _first[Value](futures: Collection[asyncio.Future[Value]], count: int) -> list[Value]:
    """The results of the first `count` that end."""
    done: asyncio.Queue[asyncio.Future[Value]] = asyncio.Queue()
    for future in futures:
        future.add_done_callback(done.put_nowait)
    return [(await done.get()).result() for _ in range(count)]


def _call(path: str, key: str | None) -> bytes:
    """The beginning of an HTTP/2 connection, up to the headers of a gRPC call (RFC 9113, 7541)."""
    headers = {":method": "POST", ":scheme": "http", ":path": path, ":authority": "localhost"}
    headers |= {"te": "trailers", "content-type": "application/grpc", **bearer(key)}
    block = b"".join(
        b"\0" + bytes([len(name)]) + name.encode() + bytes([len(value)]) + value.encode()
        for name, value in headers.items()
    )
    settings = _frame(_SETTINGS, 0, 0, b"") + _frame(_SETTINGS, 1, 0, b"")
    return _PREFACE + settings + _frame(_HEADERS, _END_HEADERS, 1, block)


def _frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream) + payload
