"""Clients for REST, gRPC and the web UI. They rotate over the nodes, and can use any key."""

import asyncio
import itertools
import ssl
from base64 import b64encode
from collections.abc import AsyncIterator, Awaitable, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any, NamedTuple
from urllib.parse import quote
from uuid import UUID

import grpc
import httpx
from google.protobuf.json_format import MessageToDict

from chaos.attack.scene import Scene
from chaos.attack.stranger import TIMEOUT_SECS
from cluster.gateway.grpc.messages import class_of, message_of
from cluster.gateway.grpc.schema import PACKAGE, SERVICE, reply_name
from cluster.gateway.grpc.statuses import CODE_KEY
from cluster.gateway.rest.fields import shown_terms
from taskq.client.display.notation import REST, converter, name_in
from taskq.fields import Content, ListOf, TermTexts, core_of, kinds_of, record_in
from taskq.registry import MESSAGE_OF, ROUTES, Route, Way

# So many requests of one row at once. A node takes a quarter of a second to refuse a key.
AT_ONCE = 64
# Of the nodes. The first takes the rows that fill a gateway, so that others can run beside them.
FIRST, OTHERS = slice(1), slice(1, None)
CLOSED = "closed"
LOOPBACK = "127.0.0.1"
PAGE = {"Taskq-Page": "1"}
# The ports speak in the clear, so no authorities need to be loaded.
_NO_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
_CHANNEL = (("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1))


class Answer(NamedTuple):
    """`code`: why a request was refused, or the last member of a batch; empty if it was not.
    `document`: what came, as JSON has it."""

    what: str
    code: str
    document: Any = None

    def __str__(self) -> str:
        return f"{self.what}: {self.code or 'done'} {str(self.document)[:200]}"


def bearer(key: str | None) -> dict[str, str]:
    """The header, or metadata, with a key."""
    return {} if key is None else {"authorization": f"Bearer {key}"}


async def together[Value](work: Iterable[Awaitable[Value]], count: int = AT_ONCE) -> list[Value]:
    """The results in order, with at most `count` under way."""
    places = asyncio.Semaphore(count)

    async def one(awaitable: Awaitable[Value]) -> Value:
        async with places:
            return await awaitable

    return await asyncio.gather(*map(one, work))


class Http:
    """A client of the REST port, for REST and the page."""

    name = "REST"

    def __init__(self, client: httpx.AsyncClient, ports: list[int], host: str) -> None:
        self.client = client
        self._host = host
        self._ports = itertools.cycle(ports)

    def url(self, path: str) -> str:
        """On the next node."""
        return f"http://{self._host}:{next(self._ports)}{path}"

    async def send(self, method: str, path: str, key: str | None = None, **how: Any) -> Answer:
        """Any request. `how`: as for httpx."""
        what = f"{method} {path[:80]}"
        headers = {**bearer(key), **how.pop("headers", {})}
        try:
            response = await self.client.request(method, self.url(path), headers=headers, **how)
        except httpx.NetworkError, httpx.RemoteProtocolError:
            return Answer(what, CLOSED)
        is_json = "json" in response.headers.get("content-type", "")
        document = response.json() if is_json else {}
        if response.is_success:
            last = document.get("answers", [{}])[-1]
            return Answer(what, last.get("error", {}).get("type", ""), document)
        return Answer(what, document.get("type") or str(response.status_code), document)

    async def ask(self, key: str | None, command: Any, route: Route | None = None) -> Answer:
        """A command, by `route` or else by the first route that can carry it."""
        route = route or next(one for one in ROUTES if _carries(one, command))
        path, fields = _request_of(route, command)
        if route.in_query:
            return await self.send(route.method, path, key, params=fields)
        return await self.send(route.method, path, key, json=fields)

    async def log_in(self, key: str) -> dict[str, str]:
        """The headers with which the page of a user with this key sends its requests."""
        url = self.url("/page/session")
        response = await self.client.post(url, json={"key": key}, headers=PAGE)
        assert response.is_success, response.text
        self.client.cookies.clear()
        return {**PAGE, "Cookie": response.headers["set-cookie"].partition(";")[0]}


def has_route(command: Any) -> bool:
    """Whether REST can carry a command."""
    return any(_carries(one, command) for one in ROUTES)


def _carries(route: Route, command: Any) -> bool:
    given = route.given.items()
    return route.command is type(command) and all(getattr(command, n) == v for n, v in given)


def _request_of(route: Route, command: Any) -> tuple[str, dict[str, Any]]:
    """The path, and the fields of the query or the body."""
    if route.way is Way.WRITE:
        task_id, token, sequence, *_ = command.writes[-1]
        return route.path.format(claim=f"{UUID(bytes=task_id)}.{token}"), {"sequence": sequence}
    if route.way is Way.STREAM:
        return route.path.format(task_id=UUID(bytes=command.task_id)), {}
    fields = _fields_of(command, route.given)
    path: dict[str, Any] = {}
    if route.way is Way.CLAIM:
        path["queue"] = fields.pop("queues")[-1]
    elif route.way is Way.LEASE:
        path["claim"] = f"{fields.pop('task_id')}.{fields.pop('token')}"
    elif route.way is Way.ONE_OF_MANY:
        path["task_id"] = fields.pop("task_ids")[0]
    elif route.way is Way.ONE_KEY:
        fields["key"] = fields.pop("keys")[0]
    if route.path.endswith(("/{key}", "/key")):
        fields.setdefault("key", "a")  # a command may leave it out, these routes cannot
    for name in list(fields):
        if f"{{{name}}}" in route.path:
            path[name] = fields.pop(name)
    return route.path.format_map({n: quote(str(v), safe="") for n, v in path.items()}), fields


def _fields_of(command: Any, skipped: Iterable[str] = ()) -> dict[str, Any]:
    """The fields that differ from their defaults, as REST names and writes them."""
    shape: Any = type(command)
    found: dict[str, Any] = {}
    for name, kind in kinds_of(shape).items():
        value = getattr(command, name)
        if name in skipped or value is None or value == shape._field_defaults.get(name):
            continue
        if isinstance(core_of(kind), Content):
            found[f"{name}_base64"] = b64encode(value).decode()
        elif (inner := record_in(kind)) is not None:
            is_list = isinstance(kind, ListOf)
            records = [_fields_of(inner(*one)) for one in (value if is_list else [value])]
            found[name] = records if is_list else records[0]
        elif isinstance(kind, TermTexts):
            found |= shown_terms(value)
        else:
            convert = converter(kind, REST)
            found[name_in(REST, shape, name)] = value if convert is None else convert(value)
    return found


class Grpc:
    """A client of the gRPC port."""

    name = "gRPC"

    def __init__(self, channels: list[grpc.aio.Channel]) -> None:
        self._channels = itertools.cycle(channels)

    async def send(self, method: str, data: bytes, key: str | None = None, **how: Any) -> Answer:
        """Any bytes as a message. `method`: of taskq's service, or a whole path."""
        path = method if "/" in method else f"/{PACKAGE}.{SERVICE}/{method}"
        call: Any = next(self._channels).unary_unary(path)  # type: ignore[call-arg]
        metadata = tuple(bearer(key).items())
        try:
            reply = await call(data, metadata=metadata, timeout=TIMEOUT_SECS, **how)
        except grpc.aio.AioRpcError as error:
            return Answer(method, code_of(error), error.details())
        return Answer(method, "", reply)

    async def ask(self, key: str | None, command: Any) -> Answer:
        """A command."""
        row = MESSAGE_OF[type(command)]
        data = message_of(command).SerializeToString()
        answer = await self.send(row.name, data, key)
        if answer.code:
            return answer
        reply = class_of(reply_name(row)).FromString(answer.document)
        document = MessageToDict(reply, preserving_proto_field_name=True)
        last = document.get("answers", [{}])[-1]
        return Answer(row.name, last.get("refusal", {}).get("code", ""), document)

    async def work(self, key: str | None, queue: str, credits: int = 1) -> Any:
        """The open stream of a worker whose key may register."""
        request = class_of("WorkRequest")
        call: Any = next(self._channels).stream_stream(
            f"/{PACKAGE}.{SERVICE}/Work",
            request.SerializeToString,
            class_of("WorkEvent").FromString,
        )
        stream = call(metadata=tuple(bearer(key).items()), timeout=TIMEOUT_SECS)
        for step in (request(begin={"queues": [queue]}), *[request(credits=1)] * credits):
            await stream.write(step)
        return stream


async def end_of(stream: Any) -> Answer:
    """Reads a worker's stream until it ends, or until it has brought a task."""
    try:
        while event := await stream.read():
            if event.HasField("task"):
                stream.cancel()
                return Answer("Work", "", event.task.queue)
    except grpc.aio.AioRpcError as error:
        return Answer("Work", code_of(error), error.details())
    return Answer("Work", "")


def code_of(error: Any) -> str:
    """taskq's code of an error, or else the library's status."""
    return str(error.trailing_metadata().get(CODE_KEY) or error.code().name)


def channel_to(port: int, host: str = LOOPBACK) -> grpc.aio.Channel:
    """A connection of its own."""
    return grpc.aio.insecure_channel(f"{host}:{port}", _CHANNEL)


@asynccontextmanager
async def callers(
    scene: Scene, nodes: slice = OTHERS, host: str = LOOPBACK
) -> AsyncIterator[tuple[Http, Grpc]]:
    """Clients of these nodes, which they reach at the address `host`."""
    limits = httpx.Limits(max_connections=None, max_keepalive_connections=8)
    async with AsyncExitStack() as stack:
        client = httpx.AsyncClient(
            timeout=TIMEOUT_SECS, limits=limits, trust_env=False, verify=_NO_TLS
        )
        await stack.enter_async_context(client)
        ports = scene.grpc_ports[nodes]
        channels = [await stack.enter_async_context(channel_to(port, host)) for port in ports]
        yield Http(client, scene.rest_ports[nodes], host), Grpc(channels)
