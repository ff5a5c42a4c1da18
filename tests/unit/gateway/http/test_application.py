"""What the port does before a route gets its request: keys, bodies, proxies, CORS."""

import asyncio
import gzip
from collections.abc import AsyncIterator
from typing import Any

import httpx
import pytest
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from cluster.config.groups import Api
from cluster.gateway.http.admission import OriginCheck
from cluster.gateway.http.application import Application, Resource
from cluster.gateway.http.body import LARGEST_SIZE_MIN, body_of
from cluster.gateway.http.caller import caller_of, prefix_of
from cluster.gateway.rest.requests import read_object
from cluster.gateway.upstream.broker import Caller
from cluster.gateway.upstream.keys import KeyCheck
from taskq.errors import ErrorCode, PermissionDenied
from taskq.results import PingReply

SITE = "https://shop.example.com"
TEXT = '{"name": "Zoë"}'


class Node:
    """Takes each key for the pattern of its queues, except "wrong"."""

    async def call(self, caller: Caller, _: Any) -> PingReply:
        if caller.key in (None, "wrong"):
            raise PermissionDenied(ErrorCode.UNAUTHENTICATED, "no valid key")
        return PingReply("", 1, "admin", caller.key)


async def echo(request: Request) -> Response:
    caller = caller_of(request)
    if request.path_params["name"] != "login":
        await body_of(request).admit(caller)
    said = {"address": caller.address, "scheme": request.url.scheme, "prefix": prefix_of(request)}
    return JSONResponse({**said, **request.path_params, "body": await read_object(request)})


def port(peer: str = "127.0.0.1") -> httpx.AsyncClient:
    node: Any = Node()
    application = Application(
        [Route("/{name}", Resource({"POST": echo}))],
        OriginCheck(None, [SITE]),
        Api(body_size_max=LARGEST_SIZE_MIN),
        KeyCheck(node, auth_enabled=True),
    )
    transport = httpx.ASGITransport(application, client=(peer, 5))
    return httpx.AsyncClient(transport=transport, base_url="http://a", headers={"X-API-Key": "a"})


async def test_nothing_is_decoded_without_a_key() -> None:
    for key in ("", "wrong"):
        sent = {"X-API-Key": key, "Content-Encoding": "br", "Content-Type": "image/png"}
        assert (await port().post("/x", content="{", headers=sent)).status_code == 401
    assert (await port().post("/login", json={"key": "k"})).status_code == 200
    assert (await port().post("/login", json={"key": "k" * 5000})).status_code == 413
    packed, sent = gzip.compress(b" " * 5000 + b"{}"), {"Content-Encoding": "gzip"}
    assert (await port().post("/login", content=packed, headers=sent)).status_code == 413


@pytest.mark.parametrize(
    ("data", "kind", "encoding"),
    [
        *((TEXT.encode(one), "", "") for one in ("utf-8-sig", "utf-16", "utf-16-be", "utf-32")),
        (TEXT.encode("latin-1"), 'application/json; charset="ISO-8859-1"', ""),
        (TEXT.encode(), "application/json;charset=iso-8859-1", "identity"),
        (gzip.compress(TEXT.encode("utf-8-sig"), mtime=0), "application/vnd.api+json", "GZIP"),
    ],
)
async def test_usual_bodies(data: bytes, kind: str, encoding: str) -> None:
    sent = {"Content-Type": kind, "Content-Encoding": encoding}
    assert (await port().post("/x", content=data, headers=sent)).json()["body"] == {"name": "Zoë"}


async def test_bodies_that_are_refused() -> None:
    for data, encoding, status in [
        (TEXT.encode("latin-1"), "", 400),
        (b"{}", "gzip", 400),
        (b"{}", "br", 415),
        (gzip.compress(bytes(LARGEST_SIZE_MIN + 1)), "gzip", 413),
    ]:
        answer = await port().post("/x", content=data, headers={"Content-Encoding": encoding})
        assert answer.status_code == status


@pytest.mark.parametrize(
    ("bearer", "other", "status"),
    [("a", "wrong", 200), ("wrong", "a", 401), ("a", "x" * 600, 200), ("x" * 600, "a", 200)],
    ids=["valid", "wrong", "beside a long token", "a long token"],
)
async def test_authorization_takes_precedence(bearer: str, other: str, status: int) -> None:
    sent = {"Authorization": f"Bearer {bearer}", "X-API-Key": other}
    assert (await port().post("/x", headers=sent)).status_code == status


async def test_a_long_number_is_refused_in_plain_words() -> None:
    for rest in ("", " " * 10_000):
        answer = await port().post("/x", content=f'{{"a":{"1" * 5000}}}{rest}')
        assert answer.json()["detail"] == "the body: a number is too long"


class Uploads:
    """Bodies of the largest size that stop on their way."""

    def __init__(self) -> None:
        self.client, self.go_on = port(), asyncio.Event()
        self.tasks: list[asyncio.Task[httpx.Response]] = []

    async def begin(self, key: str, size: int) -> None:
        begun = asyncio.Event()

        async def parts() -> AsyncIterator[bytes]:
            yield b'"'.ljust(size, b"x")
            begun.set()
            await self.go_on.wait()
            raise ClientDisconnect

        sent = {"X-API-Key": key, "Content-Length": str(LARGEST_SIZE_MIN)}
        post = self.client.post("/x", content=parts(), headers=sent)
        self.tasks.append(asyncio.create_task(post))
        await begun.wait()

    async def status(self, key: str, data: bytes = b"{}" + b" " * 50_000, **more: str) -> int:
        sent = {"X-API-Key": key, **{name.replace("_", "-"): more[name] for name in more}}
        return (await self.client.post("/x", content=data, headers=sent)).status_code

    async def end(self) -> None:
        self.go_on.set()
        await asyncio.gather(*self.tasks, return_exceptions=True)


async def test_announced_bytes_take_no_room() -> None:
    uploads = Uploads()
    for key in "aabb" * 3:
        await uploads.begin(key, 20_000)
    assert await uploads.status("a") == 200
    await uploads.end()


async def test_a_body_waits_only_for_those_of_its_own_key(monkeypatch: pytest.MonkeyPatch) -> None:
    uploads = Uploads()
    for key in "abab":
        await uploads.begin(key, LARGEST_SIZE_MIN)
    waiting = asyncio.create_task(uploads.status("a"))
    await asyncio.sleep(0)
    assert (await uploads.status("c"), await uploads.status("a", b"{}")) == (200, 200)
    monkeypatch.setattr("cluster.gateway.http.body.BODY_WAIT_SECS", 0)
    assert await uploads.status("b") == 429
    assert await uploads.status("b", b'{"a":[' + b"{}," * 2000 + b"1]}") == 429  # many values
    assert await uploads.status("b", gzip.compress(b" " * 99_000), Content_Encoding="gzip") == 429
    assert not waiting.done()
    await uploads.end()
    assert await waiting == 200


@pytest.mark.parametrize(
    ("sent", "address"),
    [
        ({"X-Forwarded-For": "192.0.2.1, 203.0.113.9, 127.0.0.3"}, "203.0.113.9:0"),
        ({"X-Forwarded-For": "203.0.113.9:80", "Forwarded": "for=192.0.2.1"}, "203.0.113.9:80"),
        ({"Forwarded": 'for=192.0.2.1, For="[2001:db8::1]:7";proto=http'}, "[2001:db8::1]:7"),
        ({"X-Real-IP": "::ffff:203.0.113.9"}, "203.0.113.9:0"),
        ({"X-Forwarded-For": "192.0.2.1, who=admin"}, "127.0.0.1:5"),
    ],
)
async def test_only_a_trusted_proxy_names_the_client(sent: dict[str, str], address: str) -> None:
    sent = {**sent, "X-Forwarded-Proto": "https", "X-Forwarded-Prefix": "/ops/q/"}
    for peer, expected in [
        ("127.0.0.1", (address, "https", "/ops/q")),
        ("192.0.2.7", ("192.0.2.7:5", "http", "")),
    ]:
        said = (await port(peer).post("/x", headers=sent)).json()
        assert (said["address"], said["scheme"], said["prefix"]) == expected


async def test_a_prefix_is_a_path() -> None:
    for prefix in ("//other.example", "http://other.example", "/a/../b", "/a>b"):
        assert not (await port().post("/x", headers={"X-Forwarded-Prefix": prefix})).json()[
            "prefix"
        ]


async def test_names_arrive_as_they_were_sent() -> None:
    for sent, name in [("a%2Fb", "a/b"), ("%252F", "%2F"), ("%C3%A9%0A", "é\n"), ("%2E%2E", "..")]:
        assert (await port().post(f"/{sent}")).json()["name"] == name
    for url in ("/%E9", "/x?key=%E9", "/%ED%A0%80"):
        assert (await port().post(url)).status_code == 400


async def test_an_allowed_site_may_send_any_header_but_those_of_page_and_proxies() -> None:
    asked = "traceparent,Baggage,x-b3-traceid,taskq-page,x-forwarded-for"
    sent = {"Access-Control-Request-Method": "POST", "Access-Control-Request-Headers": asked}
    answer = await port().options("/x", headers={**sent, "Origin": SITE})
    allowed = answer.headers["Access-Control-Allow-Headers"].split(", ")
    assert set(allowed) & set(asked.lower().split(",")) == {
        "traceparent",
        "baggage",
        "x-b3-traceid",
    }
    other = await port().options("/x", headers={**sent, "Origin": "https://other.example.com"})
    assert other.status_code == 403
