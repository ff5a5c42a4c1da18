"""A client that meets a Redis, which has the same default port, or the port of the page."""

import asyncio
from contextlib import closing

import pytest

import taskq
from taskq.protocol.connection import ServerConnection
from taskq.protocol.foreign import REDIS_PROBE


@pytest.mark.parametrize(
    ("refusal", "text"),
    [
        (b"-ERR unknown command '?'\r\n", "is a Redis server"),
        (b"-DENIED protected mode\r\n", "is a Redis server"),
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", "speaks HTTP"),
    ],
)
@pytest.mark.usefixtures("steady_clock")
async def test_the_error_names_it(refusal: bytes, text: str) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            if not refusal.startswith(b"-ERR") or (await reader.readline()).endswith(b"\r\n"):
                writer.write(refusal)
            await reader.read()

    with closing(await asyncio.start_server(serve, "127.0.0.1", 0)) as server:
        url = f"taskq://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        async with taskq.AsyncClient(url, timeout=0.9) as client:
            with pytest.raises(taskq.ConnectionFailed, match=text):
                await client.ping()


def test_a_slow_node_does_not_answer_the_probe() -> None:
    assert ServerConnection().receive(REDIS_PROBE) == []
