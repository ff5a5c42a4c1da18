"""What the port does before a route gets its request: keys, bodies, proxies, CORS."""

from __future__ import annotations

import asyncio
import gzip
from collections.abc import AsyncIterator
from typing import Any

import httpx
import pytest
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from cluster.config.groups import Api
from cluster.gateway.broker import Caller
from cluster.gateway.http.admission import Admission
from cluster.gateway.http.application import Application, Resource
from cluster.gateway.http.body import LARGEST_SIZE_MIN, body_of
from cluster.gateway.http.caller import caller_of
from cluster.gateway.http.proxies import prefix_of
from cluster.gateway.keys import KeyCheck
from cluster.gateway.rest.requests import read_object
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
        Admission(None, [SITE]),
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


async def test_a_tenant_leaves_room_for_others() -> None:
    client, begun, go_on = port(), asyncio.Semaphore(0), asyncio.Event()

    async def slowly() -> AsyncIterator[bytes]:
        begun.release()
        await go_on.wait()
        yield b"{}"

    async def hold(key: str) -> asyncio.Task[httpx.Response]:
        sent = {"X-API-Key": key, "Content-Length": str(LARGEST_SIZE_MIN)}
        task = asyncio.create_task(client.post("/x", content=slowly(), headers=sent))
        await begun.acquire()
        return task

    async def status(key: str, data: bytes = b"{}" + b" " * 50_000) -> int:
        return (await client.post("/x", content=data, headers={"X-API-Key": key})).status_code

    held = [await hold("a"), await hold("a")]
    assert (await status("a"), await status("b")) == (429, 200)
    held += [await hold("b"), await hold("b")]
    assert (await status("c"), await status("c", b"{}")) == (429, 200)
    assert await status("c", b'{"a":[' + b"{}," * 2000 + b"1]}") == 429  # short, but many values
    go_on.set()
    await asyncio.gather(*held)
    assert await status("a") == 200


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
