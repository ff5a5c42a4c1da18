"""Shared by the commands: finds and opens the backup that an argument means, and describes it."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from functools import partial
from typing import Any, BinaryIO, NamedTuple

import click

from taskq.backup import series
from taskq.backup.bucket import Bucket
from taskq.backup.file_format import BackupHead, BackupReader
from taskq.backup.location import Location, locate
from taskq.backup.store import Store
from taskq.cli.command import Failure, warn
from taskq.cli.install import install_command
from taskq.cli.terminal.output import note
from taskq.cli.terminal.progress import progress
from taskq.cli.terminal.quantity import count_text, size_text
from taskq.limits import MIB
from taskq.text.duration import duration_text

STANDARD_STREAM = "-"
# Smaller backups get no progress bar: they are done at once. MiB.
SHOWN_MIN = 16

cluster_option = click.option(
    "--cluster",
    default="",
    metavar="ID",
    help="Take the newest backup of this cluster, if the folder or prefix has those of several.",
)


class Opened(NamedTuple):
    """A backup that is being read. `size` is 0 if it is not known."""

    path: str
    reader: BackupReader
    size: int


def located(file: str, *, folder: bool = False) -> Location:
    """As `locate`, with the errors of a command."""
    try:
        return locate(file, folder=folder, warn=warn)
    except ValueError as error:
        raise click.BadParameter(str(error)) from None
    except ModuleNotFoundError:
        text = f"S3 needs botocore, which is not installed: {install_command('s3')}"
        raise Failure(text) from None


@contextmanager
def opened(file: str, cluster_id: str) -> Iterator[Opened]:
    """Opens a backup, the newest of a folder or prefix, or standard input."""
    if file == STANDARD_STREAM:
        yield _checked(Opened(file, BackupReader(sys.stdin.buffer), 0), cluster_id)
        return
    store, name = located(file)
    found = _open_unless_prefix(file) if name else None
    if found is None:
        if name:
            store = located(file, folder=True).store
        name = series.newest(store, cluster_id, partial(_warn_skipped, store)).name
        file = store.path(name)
        note(f"The newest backup is {file}")
        found = store.open(name)
    stream, size = found
    with stream:
        if not size and isinstance(store, Bucket):  # as some servers answer for a prefix
            raise Failure(f"{file} is empty, and there are no backups under {file}/.")
        yield _checked(Opened(file, BackupReader(stream), size), cluster_id)


def _warn_skipped(store: Store, backup: series.Backup) -> None:
    warn(f"{store.path(backup.name)} is {'incomplete' if backup.cluster else 'archived'}: skipped.")


def _open_unless_prefix(file: str) -> tuple[BinaryIO, int] | None:
    """As `Store.open`; None for the URL of a prefix with backups, without its slash."""
    store, name = located(file)
    if isinstance(store, Bucket) and not name.endswith(series.SUFFIX):
        with suppress(FileNotFoundError):
            stream, size = store.open(name)
            if size:
                return stream, size
            stream.close()
        if located(file, folder=True).store.sizes(series.SUFFIX):
            return None
    return store.open(name)


def _checked(backup: Opened, cluster_id: str) -> Opened:
    found = backup.reader.head.cluster_id
    if not found.startswith(cluster_id):
        raise Failure(f"{backup.path} is a backup of cluster {found}, not of {cluster_id}.")
    return backup


@contextmanager
def size_progress(size: int, label: str = "MiB") -> Iterator[Callable[[int], None]]:
    """A progress bar for about `size` bytes, unless they are few. Yields `reach(bytes so far)`."""
    total = size // MIB
    if total < SHOWN_MIN:
        yield lambda done: None
        return
    with progress([label], total) as step:
        yield lambda done: step(label, min(done // MIB, total - 1))
        step(label, total)


def head_document(head: BackupHead) -> dict[str, Any]:
    """The head, for `--json`."""
    return {
        "cluster_id": head.cluster_id,
        "node_id": head.node_id,
        "server_version": head.server_version,
        "index": head.index,
        "term": head.terms[1],
        "stale": head.stale,
        "taken": datetime.fromtimestamp(head.wall_ms / 1000, UTC),
    }


def time_text(moment: datetime) -> str:
    """A time in UTC, to the second."""
    return f"{moment:%Y-%m-%dT%H:%M:%SZ}"


def facts(title: str, document: dict[str, Any]) -> Any:
    """A table with the facts of a backup."""
    from taskq.cli.terminal.table import pairs

    rows = [
        ("cluster", document["cluster_id"]),
        ("read from", f"{document['node_id']}, taskq {document['server_version']}"),
        ("taken", time_text(document["taken"])),
        ("at", f"entry {count_text(document['index'])}, term {document['term']}"),
        ("stale", "may lack the latest acknowledged tasks" if document["stale"] else ""),
        ("size", size_text(document["size"])),
        ("SHA-256", document["sha256"]),
    ]
    if "states" in document:
        rows += [
            ("cluster time", duration_text(document["cluster_time"])),
            ("queues", count_text(document["queues"])),
            ("workers", count_text(document["workers"])),
            ("tasks", count_text(document["tasks"])),
            *(
                (f"  {name}", count_text(count))
                for name, count in document["states"].items()
                if count
            ),
        ]
    return pairs(title, rows)
