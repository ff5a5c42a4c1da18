"""`taskq backup create`: reads the state from a node, and writes it to a file or a bucket."""

from __future__ import annotations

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
from taskq.cli.backup.files import STANDARD_STREAM, facts, head_document, located, size_progress
from taskq.cli.command import Command, Failure, cluster_options, sentence, warn
from taskq.cli.stopping import Interrupted, StopSignals
from taskq.cli.terminal.output import note, print_json, print_text, show
from taskq.cli.terminal.progress import status_line
from taskq.cli.terminal.quantity import count_text, counted, size_text
from taskq.limits import MIB

# So much is read ahead at full speed.
AHEAD_SIZE = 8 * MIB
# Beyond that, one chunk is read in this time, in seconds ...
TRICKLE_SECS = 10.0
# ... up to this size. It is reached after about half an hour without a write.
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
    help="Read the new backup back, then delete all but the newest N of this cluster in the folder"
    " or prefix.",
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

    The backup holds everything that was acknowledged before. It is read from a follower if there is
    one, and the cluster keeps running meanwhile. FILE appears when it is complete. It holds all
    payloads and results, so only you can read a file on disk.
    """
    target = None if file == STANDARD_STREAM else located(file)
    if keep and (target is None or target.name):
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
    show(facts(f"Backup {path}", document))
    for deleted in document.get("deleted", ()):
        print_text(f"Deleted {deleted}")


def _write(feed: Feed, target: Location | None, overwrite: bool) -> dict[str, Any]:
    """Raises NotWhole if the state from the node is incomplete."""
    warning = ""
    with ExitStack() as stack:
        if target is None:
            stack.enter_context(feed)
            writer = BackupWriter(StandardOutput())
        elif target.name:  # a name that is taken is refused before a node does any work
            writer = stack.enter_context(_writer(target, target.name, overwrite))
            warning = _remove_abandoned(target)
            stack.enter_context(feed)
        else:
            warning = _remove_abandoned(target)
            name = series.name_for(stack.enter_context(feed).source.head)
            writer = stack.enter_context(_writer(target, name, overwrite))
        source = feed.source
        writer.begin(source.head, source.size)
        contents = Contents()
        with size_progress(source.size) as reach:
            for chunk in feed.chunks():
                contents.add(chunk)
                writer.add(chunk)
                reach(writer.size)
            contents.check()
            sha256 = writer.finish()
    warn(warning)
    return head_document(source.head) | {"size": writer.size, "sha256": sha256}


def _writer(target: Location, name: str, overwrite: bool) -> BackupWriter:
    return BackupWriter(target.store.create(name, overwrite=overwrite))


def _remove_abandoned(target: Location) -> str:
    """Removes what killed commands have left. Returns a warning if the store refuses, because that
    must not prevent the backup."""
    wanted = target.name.__eq__ if target.name else series.is_generated
    try:
        target.store.remove_abandoned(wanted)
    except (StoreError, PermissionError) as error:
        if isinstance(error, StoreError) and error.is_fatal:
            raise
        return f"unfinished backups were not removed. {sentence(error)}"
    return ""


def _read_back(store: Store, name: str, sha256: str) -> None:
    """Raises Failure unless the store returns what was written. A damaged backup is deleted, so
    that it is never taken for the newest."""
    try:
        stream, size = store.open(name)
        with stream, size_progress(size, "MiB read") as reach:
            reader = BackupReader(stream)
            for _ in reader.chunks():
                reach(reader.size)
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
    """Returns the paths of the deleted backups."""
    deleted: list[str] = []
    try:
        with status_line() as tell:
            for one in reversed(list(series.surplus(store, head, keep))):
                store.delete(one.name)
                deleted.append(store.path(one.name))
                tell(f"{counted(len(deleted), 'old backup')} deleted")
    except (StoreError, OSError) as error:
        raise Failure(
            f"The new backup {store.path(series.name_for(head))} is valid, but not all old ones"
            f" could be deleted. {sentence(error)}"
        ) from error
    return deleted


class Feed:
    """Reads a backup from a node in a thread, while the command writes it.

    A node closes a backup of which nothing was read for 30 s, and one write may take longer: a part
    that goes to a slow bucket, a server that restarts, a pipe that nobody reads. So while the
    writer is behind, a chunk is still read now and then.

    It is a context manager. `opening()` opens the state; `source` is its result. Entering and
    `chunks` raise what `opening` and the source raise.
    """

    def __init__(self, opening: Callable[[], Awaitable[BackupSource]]) -> None:
        self._opening = opening
        # The source, its chunks, and then None or an exception.
        self._items: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self._ahead = 0
        self._room = asyncio.Event()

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
        """All chunks, in order."""
        while chunk := self._take():
            self._loop.call_soon_threadsafe(self._taken, len(chunk))
            yield chunk

    def _take(self) -> Any:
        item = self._items.get()
        if isinstance(item, Exception):
            raise item
        return item

    # --- in the thread ----------------------------------------------------------------------------

    def _run(self) -> None:
        with suppress(asyncio.CancelledError):
            self._loop.run_until_complete(self._task)
        self._loop.run_until_complete(self._loop.shutdown_asyncgens())

    async def _read(self) -> None:
        try:
            async with await self._opening() as source:
                self._items.put(source)
                async for chunk in source.chunks():
                    self._ahead += len(chunk)
                    self._items.put(chunk)
                    with suppress(TimeoutError):
                        async with asyncio.timeout(TRICKLE_SECS):
                            await self._below(AHEAD_SIZE)
                    await self._below(AHEAD_SIZE_MAX)
            self._items.put(None)
        except Exception as error:  # noqa: BLE001 - raised by `_take`
            self._items.put(error)

    async def _below(self, size: int) -> None:
        while self._ahead >= size:
            self._room.clear()
            await self._room.wait()

    def _taken(self, size: int) -> None:
        self._ahead -= size
        self._room.set()
