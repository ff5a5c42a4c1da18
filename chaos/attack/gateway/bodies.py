"""Attacks with oversized, deeply nested, wide or compressed messages, with and without a key.

All messages go to one node. Its gateway must refuse them within the attack's memory limit.
"""

import zlib
from collections.abc import AsyncIterator, Awaitable
from functools import cache

import grpc

from chaos.attack.gateway.callers import CLOSED, FIRST, PAGE, Answer, Grpc, Http, callers, together
from chaos.attack.gateway.keys import NO_KEY, expect
from chaos.attack.scene import MIB, Scene
from chaos.attack.tries import Tries

# `api.body_size_max`, and a little less.
SIZE_MAX = 16 * MIB
NEARLY = SIZE_MAX - 1024
SUBMIT = "/v1/queues/bodies/tasks"
JSON = {"Content-Type": "application/json"}
HEALTH = "/grpc.health.v1.Health/Check"
REFLECTION = "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo"
GZIP = grpc.Compression.Gzip
# The last two are the gRPC library's own, for a message above its limit and a closed connection.
TOO_MUCH = (
    *("PAYLOAD_TOO_LARGE", "INVALID_REQUEST", "TOO_MANY_REQUESTS", "DEADLINE_EXCEEDED", CLOSED),
    *("RESOURCE_EXHAUSTED", "UNAVAILABLE"),
)


async def without_key(scene: Scene, tries: Tries) -> None:
    """The largest bodies, several at once, also where no key is needed."""
    wide, count = _repeated(b'{"payload":[', b"[],", b"[]]}"), _rounds(scene) * 4
    async with callers(scene, FIRST) as (http, rpc):
        asked: list[Awaitable[Answer]] = []
        for key in (None, "tq_wrong") * (count // 2):
            asked.append(http.send("POST", SUBMIT, key, content=wide, headers=JSON))
            asked.append(rpc.send("SubmitTasks", _empty_tasks(), key))
        asked += [_gzipped(http, None, _bomb()), rpc.send("Work", _empty_tasks())]
        expect(tries, await together(asked, 8), NO_KEY, CLOSED)
        asked = [
            http.send("POST", path, content=wide, headers=JSON | PAGE)
            for path in ("/page/session", "/page/act/pause")
        ]
        asked += [rpc.send(path, _empty_tasks()) for path in (HEALTH, REFLECTION) * count]
        expect(tries, await together(asked, 8), NO_KEY, *TOO_MUCH)
        asked = [rpc.send(HEALTH, bytes(NEARLY), compression=GZIP) for _ in range(count)]
        expect(tries, await together(asked, 8), *TOO_MUCH)


async def with_key(scene: Scene, tries: Tries) -> None:
    """One after the other, so that the row's memory is that of one message."""
    key = scene.keys["admin"]
    async with callers(scene, FIRST) as (http, rpc):
        login = await http.log_in(key)
        for _ in range(_rounds(scene)):
            asked = [*_rest(http, key, login), *_grpc(rpc, key)]
            expect(tries, await together(asked, 1), *TOO_MUCH)


def _rest(http: Http, key: str, login: dict[str, str]) -> list[Awaitable[Answer]]:
    deep = b"[" * (NEARLY // 2 - 8) + b"]" * (NEARLY // 2 - 8)
    bodies = [
        bytes(SIZE_MAX + 1),
        b'{"payload":' + deep + b"}",
        b'{"headers":' + b'{"a":' * 100_000 + b"1" + b"}" * 100_001,
        _repeated(b'{"tasks":[', b"{},", b"{}]}"),
        _repeated(b'{"name":"\xf0\x9f\x94\xa5', b"a", b'"}'),
        _repeated(b'{"priority":', b"9", b"}"),
    ]
    return [
        *(http.send("POST", SUBMIT, key, content=body, headers=JSON) for body in bodies),
        http.send("POST", SUBMIT, key, content=_endless(), headers=JSON),
        _gzipped(http, key, _bomb()),
        http.send("POST", "/page/act/pause", content=bodies[1], headers=JSON | login),
        http.send("GET", "/v1/stats", key, headers={"X-Long": "a" * 200_000}),
    ]


def _grpc(rpc: Grpc, key: str) -> list[Awaitable[Answer]]:
    size = b"\x80\x80\x80\x07"  # 14 MiB as a varint
    messages = [
        ("SubmitTask", bytes(SIZE_MAX + 1)),
        ("SubmitTasks", _empty_tasks()),
        ("SubmitTask", b"\x6a\x00" * (NEARLY // 2)),  # headers
        ("Heartbeat", b"\x12" + size + b"\x01" * (14 * MIB)),  # packed tokens
        ("SubmitTask", b"\x1a" + size + b"\xf0\x9f\x94\xa5".ljust(14 * MIB, b"a")),  # the name
        ("SubmitTask", b"\x7b" * NEARLY),  # groups, each inside the one before
        ("Work", b"\x0a" + size + b"\x0a\x00" * (7 * MIB)),  # the queues of `begin`
    ]
    return [
        *(rpc.send(method, data, key) for method, data in messages),
        rpc.send("SubmitTask", bytes(2 * SIZE_MAX), key, compression=GZIP),
    ]


def _rounds(scene: Scene) -> int:
    return max(scene.amount.tries // 100, 1)


def _repeated(head: bytes, part: bytes, tail: bytes) -> bytes:
    return head + part * (NEARLY // len(part)) + tail


@cache
def _empty_tasks() -> bytes:
    return b"\x0a\x00" * (NEARLY // 2)


@cache
def _bomb() -> bytes:
    """A JSON body of 1 GiB in 1 MiB of gzip. Every piece is flushed whole, so they are equal."""
    packer = zlib.compressobj(wbits=31)
    head = packer.compress(b'{"payload":"') + packer.flush(zlib.Z_FULL_FLUSH)
    return head + (packer.compress(b"a" * MIB) + packer.flush(zlib.Z_FULL_FLUSH)) * 1024


def _gzipped(http: Http, key: str | None, body: bytes) -> Awaitable[Answer]:
    return http.send("POST", SUBMIT, key, content=body, headers=JSON | {"Content-Encoding": "gzip"})


async def _endless() -> AsyncIterator[bytes]:
    """Twice the limit, without a length that says so."""
    yield b'{"payload":"'
    for _ in range(2 * SIZE_MAX // MIB):
        yield b"a" * MIB
