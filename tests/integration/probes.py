"""Sends requests to a node's monitoring port, as a health probe does."""

import asyncio
import time

from tests.waiting import until_async


async def asked(address: str, path: str, timeout_secs: float = 5.0) -> tuple[int, str]:
    """Requests a page, and returns its status and its text. Raises OSError or TimeoutError."""
    async with asyncio.timeout(timeout_secs):
        host, _, port = address.rpartition(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        writer.write(f"GET {path} HTTP/1.1\r\nHost: probe\r\n\r\n".encode())
        response = (await reader.read()).decode()
        writer.close()
    head, _, body = response.partition("\r\n\r\n")
    return int(head.split()[1]), body.strip()


async def until_status(
    address: str, path: str, status: int, within_secs: float
) -> tuple[float, str]:
    """Polls a page until it has this status. Returns the seconds that this took, and the text."""
    began = time.monotonic()
    responses = []

    async def has_status() -> bool:
        responses.append(await asked(address, path))
        return responses[-1][0] == status

    what = f"{path} says {status}"
    await until_async(has_status, what, within_secs=within_secs, seen=responses.pop)
    return time.monotonic() - began, responses[-1][1]
