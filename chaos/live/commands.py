"""Runs a command of `taskq` in a process of its own, and measures it."""

import asyncio
import json
import sys
import time
from typing import Any

from chaos.live.gauges import WATCH_SECS, anonymous_bytes
from taskq.limits import MIB


async def taskq(*words: str) -> tuple[float, float, dict[str, Any]]:
    """Returns the command's seconds, its most anonymous memory in MiB, and its JSON document.

    Raises RuntimeError if it fails.
    """
    began = time.perf_counter()
    command = (sys.executable, "-m", "taskq.cli", *words, "--json")
    process = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
    most = 0
    ending = asyncio.create_task(process.communicate())
    while not ending.done():
        most = max(most, anonymous_bytes(process.pid))
        await asyncio.wait([ending], timeout=WATCH_SECS)
    text = (await ending)[0].decode()
    if process.returncode:
        raise RuntimeError(f"{' '.join(words)}: {text}")
    return time.perf_counter() - began, most / MIB, json.loads(text)
