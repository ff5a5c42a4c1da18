"""Sets up a node with tasks in several states, and makes a backup of it."""

import asyncio
from pathlib import Path
from typing import Any

from taskq.backup.fetching import open_backup
from taskq.backup.file_format import BackupReader, BackupWriter
from taskq.backup.folder import NewFile
from taskq.commands import ClaimTask, SubmitTask, TaskResult
from tests.integration.config.live_node import running

WORKER = b"w" * 16
# The ids of the tasks in the backup.
READY, LEASED, DONE, SCHEDULED, LARGE = (bytes([number]) * 16 for number in range(1, 6))
LARGE_SIZE = 700_000


async def fetch(url: str, path: Path, **options: Any) -> None:
    """Writes a backup of a running cluster to `path`."""
    with BackupWriter(NewFile(path, overwrite=True)) as writer:
        async with await open_backup(url, **options) as source:
            writer.begin(source.head)
            async for chunk in source.chunks():
                writer.add(chunk)
        writer.finish()


async def _make(folder: Path) -> int:
    async with running(folder) as node:
        call = node.client.call
        for task_id in (DONE, LEASED):
            await call(SubmitTask(task_id, "q"))
            claimed = await call(ClaimTask(WORKER, 1 + (task_id == LEASED), 1, ["q"]))
            token: int = claimed.tasks[0][1]
            if task_id == DONE:
                await call(TaskResult(task_id, token, True, b"result"))
        await call(SubmitTask(READY, "q", payload=b"kept"))
        await call(SubmitTask(SCHEDULED, "q", delay_ms=3_600_000))
        await call(SubmitTask(LARGE, "large", payload=bytes(LARGE_SIZE)))
        await fetch(f"taskq://{node.addresses.broker}", folder / "file.bak")
        return token


def make(folder: Path) -> tuple[Path, int]:
    """Creates a backup in `folder`. Returns its path, and the token of its leased task."""
    return folder / "file.bak", asyncio.run(_make(folder))


def reader_of(path: Path) -> BackupReader:
    """Opens a backup. The file stays open until the process exits."""
    return BackupReader(path.open("rb"))
