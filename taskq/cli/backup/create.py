"""Implements `taskq backup create`, which copies a node's state to a file or an S3 bucket.

A store is the folder or S3 prefix that receives the backup. A backup's head is its file header,
which records where and when the backup was taken.
"""

import asyncio
import queue
import sys
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any, Self

import click

from taskq.backup import series
from taskq.backup.contents import Contents
from taskq.backup.fetching import BackupSource, open_backup
from taskq.backup.file_format import BackupHead, BackupReader, BackupWriter, NotWhole
from taskq.backup.location import Location
from taskq.backup.store import StandardOutput, Store, StoreError
from taskq.cli.backup.files import (
    STANDARD_STREAM,
    backup_table,
    head_document,
    locate_backup,
    size_progress,
)
from taskq.cli.command import Command, Failure, cluster_options, sentence, warn
from taskq.cli.stopping import Interrupted, StopSignals
from taskq.cli.terminal.output import note, print_json, print_text, show
from taskq.cli.terminal.progress import status_line
from taskq.cli.terminal.quantity import count_text, counted, size_text
from taskq.limits import MIB

# The backup is downloaded into a buffer, from which it is written to the store (see `Feed`). The
# download runs at full speed until the buffer holds this many bytes.
AHEAD_SIZE = 8 * MIB
# Above `AHEAD_SIZE`, the download pauses for up to this long between chunks.
TRICKLE_SECS = 10.0
# The download waits while the buffer holds this many bytes. If the store accepts no data at all,
# that size is reached after about half an hour.
AHEAD_SIZE_MAX = 64 * MIB


@click.command("create", cls=Command)
@click.argument("file")
@click.option("--node", default="", metavar="NODE", help="Node to read from: its id or host:port.")
@click.option(
    "--stale",
    is_flag=True,
    help="Back up the node's disk as it is, possibly without the latest changes. This works without"
    " a leader.",
)
@click.option("--overwrite", is_flag=True, help="Replace FILE if it exists.")
@click.option(
    "--keep",
    type=click.IntRange(min=1),
    metavar="N",
    help="Verify the new backup, then keep only this cluster's newest N backups in the folder or"
    " prefix.",
)
@cluster_options
def create_backup(
    file: str,
    node: str,
    stale: bool,
    overwrite: bool,
    keep: int | None,
    url: str | None,
    request_timeout: float,
    as_json: bool,
) -> None:
    """Write the state of the cluster to FILE: a path, s3://BUCKET/KEY, or - for standard output.

    If FILE is a folder or ends in a slash, the backup is written there under a new name.

    The backup contains every change that was acknowledged before the command started. It is read
    from a follower if there is one, while the cluster keeps running. FILE appears only when it is
    complete. A local file is readable only by you, because it contains all payloads and results.
    """
    target = None if file == STANDARD_STREAM else locate_backup(file)
    # `target.name` is the file's name, and is empty if FILE is a folder or a prefix.
    is_folder = target is not None and not target.name
    if keep and not is_folder:
        raise click.UsageError("--keep needs a folder or a prefix: end FILE with a slash.")
    if target is None and sys.stdout.isatty():
        raise Failure("Cannot write a backup to a terminal: specify a file, or use a pipe.")
    feed = Feed(partial(open_backup, url, node=node, stale=stale, timeout=request_timeout))
    try:
        with StopSignals():
            document = _write(feed, target, overwrite)
    except Interrupted as stop:
        note("")
        raise click.exceptions.Exit(stop.code) from None
    if target is None:
        note(f"{size_text(document['size'])}, entry {count_text(document['index'])}")
        return
    head = feed.source.head
    path = target.store.path(target.name or series.name_for(head))
    if keep:
        _read_back(target.store, series.name_for(head), document["sha256"])
        document["deleted"] = _delete_old(target.store, head, keep)
    if as_json:
        print_json({"file": path, **document})
        return
    show(backup_table(f"Backup {path}", document))
    for deleted in document.get("deleted", ()):
        print_text(f"Deleted {deleted}")


def _write(feed: Feed, target: Location | None, overwrite: bool) -> dict[str, Any]:
    """Writes the backup to `target`, or to standard output if `target` is None.

    Returns the backup's description for `--json`. Raises NotWhole if the node sent an incomplete
    state.
    """
    warning = ""
    with ExitStack() as stack:
        if target is None:
            stack.enter_context(feed)
            writer = BackupWriter(StandardOutput())
        elif target.name:
            # Create the file first, so that a name conflict is found before a node does any work.
            writer = stack.enter_context(_writer(target, target.name, overwrite))
            warning = _remove_abandoned(target)
            stack.enter_context(feed)
        else:
            warning = _remove_abandoned(target)
            # The file name is generated from the backup's header, so contact the node first.
            stack.enter_context(feed)
            name = series.name_for(feed.source.head)
            writer = stack.enter_context(_writer(target, name, overwrite))
        source = feed.source
        writer.begin(source.head, source.size)
        contents = Contents()
        with size_progress(source.size) as show_progress:
            for chunk in feed.chunks():
                contents.add(chunk)
                writer.add(chunk)
                show_progress(writer.size)
            contents.check()
            sha256 = writer.finish()
    warn(warning)
    return head_document(source.head) | {"size": writer.size, "sha256": sha256}


def _writer(target: Location, name: str, overwrite: bool) -> BackupWriter:
    return BackupWriter(target.store.create(name, overwrite=overwrite))


def _remove_abandoned(target: Location) -> str:
    """Removes the partial files of earlier backup commands that were killed.

    Returns an empty string on success. If the store refuses the removal, returns a warning, so that
    the new backup can still be taken.
    """

    def matches_name(name: str) -> bool:
        if target.name:
            return name == target.name
        return series.is_generated(name)

    try:
        target.store.remove_abandoned(matches_name)
    except (StoreError, PermissionError) as error:
        if isinstance(error, StoreError) and error.is_fatal:
            raise
        return f"unfinished backups were not removed. {sentence(error)}"
    return ""


def _read_back(store: Store, name: str, sha256: str) -> None:
    """Reads the new backup from the store, and raises Failure unless its checksum is `sha256`.

    A damaged backup is deleted, so that a restore never selects it as the newest backup.
    """
    try:
        stream, size = store.open(name)
        with stream, size_progress(size, "MiB read") as show_progress:
            reader = BackupReader(stream)
            for _ in reader.chunks():
                show_progress(reader.size)
        if reader.sha256 != sha256:
            raise NotWhole("it differs from what was written")
    except NotWhole as error:
        store.delete(name)
        raise Failure(
            f"The new backup {store.path(name)} was damaged and has been deleted: {error}. All"
            " older backups were kept."
        ) from error
    except (StoreError, OSError) as error:
        raise Failure(
            f"The new backup {store.path(name)} could not be checked, so all older backups were"
            f" kept. {sentence(error)}"
        ) from error


def _delete_old(store: Store, head: BackupHead, keep: int) -> list[str]:
    """Deletes all but the cluster's newest `keep` backups, and returns the deleted paths."""
    deleted: list[str] = []
    try:
        with status_line() as show_status:
            # `surplus` yields the newest backup first. Delete the oldest first.
            for backup in reversed(list(series.surplus(store, head, keep))):
                store.delete(backup.name)
                deleted.append(store.path(backup.name))
                show_status(f"{counted(len(deleted), 'old backup')} deleted")
    except (StoreError, OSError) as error:
        raise Failure(
            f"The new backup {store.path(series.name_for(head))} is valid, but not all old ones"
            f" could be deleted. {sentence(error)}"
        ) from error
    return deleted


class Feed:
    """A context manager that downloads a backup in a background thread and buffers its chunks.

    A node aborts a backup if nothing is read for 30 seconds. A single write may block for longer,
    for example on a slow bucket or a full pipe. The thread therefore keeps reading slowly while the
    writer is blocked.

    Entering the context calls `open_source`, and stores the result in `source`. An exception in the
    thread is raised again by `__enter__` or `chunks`.
    """

    def __init__(self, open_source: Callable[[], Awaitable[BackupSource]]) -> None:
        self._open_source = open_source
        # The thread puts the source here, then each chunk, and finally None or an exception.
        self._items: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self._buffered_size = 0
        self._chunk_consumed = asyncio.Event()

    def __enter__(self) -> Self:
        self._loop = asyncio.new_event_loop()
        self._task = self._loop.create_task(self._read())
        self._thread = threading.Thread(target=self._run, name="taskq backup", daemon=True)
        self._thread.start()
        try:
            self.source: BackupSource = self._take()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._loop.call_soon_threadsafe(self._task.cancel)
        self._thread.join()
        self._loop.close()

    def chunks(self) -> Iterator[bytes]:
        """Yields the chunks of the backup in order."""
        while chunk := self._take():
            self._loop.call_soon_threadsafe(self._on_chunk_consumed, len(chunk))
            yield chunk

    def _take(self) -> Any:
        """Waits for the next item from the thread. If the item is an exception, it is raised."""
        item = self._items.get()
        if isinstance(item, Exception):
            raise item
        return item

    # The remaining methods run in the background thread.

    def _run(self) -> None:
        with suppress(asyncio.CancelledError):
            self._loop.run_until_complete(self._task)
        self._loop.run_until_complete(self._loop.shutdown_asyncgens())

    async def _read(self) -> None:
        try:
            async with await self._open_source() as source:
                self._items.put(source)
                async for chunk in source.chunks():
                    self._buffered_size += len(chunk)
                    self._items.put(chunk)
                    # Wait for the writer to catch up. After `TRICKLE_SECS`, read another chunk
                    # anyway to keep the transfer alive, unless the buffer is at its maximum.
                    with suppress(TimeoutError):
                        async with asyncio.timeout(TRICKLE_SECS):
                            await self._wait_until_buffer_below(AHEAD_SIZE)
                    await self._wait_until_buffer_below(AHEAD_SIZE_MAX)
            self._items.put(None)
        except Exception as error:  # noqa: BLE001 - raised by `_take`
            self._items.put(error)

    async def _wait_until_buffer_below(self, size: int) -> None:
        while self._buffered_size >= size:
            self._chunk_consumed.clear()
            await self._chunk_consumed.wait()

    def _on_chunk_consumed(self, size: int) -> None:
        self._buffered_size -= size
        self._chunk_consumed.set()
