"""Sends requests to a node's monitoring port, as a health probe does."""

from __future__ import annotations

import asyncio
import time

from tests.waiting import until_async


async def asked(address: str, path: str, timeout_secs: float = 5.0) -> tuple[int, str]:
    """Status and text of a page. Raises OSError, TimeoutError."""
    async with asyncio.timeout(timeout_secs):
        host, _, port = address.rpartition(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        writer.write(f"GET {path} HTTP/1.1\r\nHost: probe\r\n\r\n".encode())
        answer = (await reader.read()).decode()
        writer.close()
    head, _, body = answer.partition("\r\n\r\n")
    return int(head.split()[1]), body.strip()


async def until_status(
    address: str, path: str, status: int, within_secs: float
) -> tuple[float, str]:
    """Asks until the page has this status. Returns the seconds that it took, and the text."""
    began, answers = time.monotonic(), []

    async def has_status() -> bool:
        answers.append(await asked(address, path))
        return answers[-1][0] == status

    what = f"{path} says {status}"
    await until_async(has_status, what, within_secs=within_secs, seen=answers.pop)
    return time.monotonic() - began, answers[-1][1]
