"""Locates, opens and describes backups for the `taskq backup` commands.

A store is a local folder or a prefix in an S3 bucket. A backup's head is its file header, which
records where and when the backup was taken.
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING, Any, BinaryIO, NamedTuple

import click

from taskq.backup import series
from taskq.backup.bucket import Bucket
from taskq.backup.file_format import BackupHead, BackupReader
from taskq.backup.location import Location, locate
from taskq.backup.store import Store
from taskq.cli.command import Failure, warn
from taskq.cli.terminal.output import note
from taskq.cli.terminal.progress import progress
from taskq.cli.terminal.quantity import count_text, size_text
from taskq.installation import install_command
from taskq.limits import MIB
from taskq.text.duration import duration_text

if TYPE_CHECKING:
    from rich.console import RenderableType

STANDARD_STREAM = "-"
# Smaller backups finish so quickly that they need no progress bar.
PROGRESS_MIB_MIN = 16

cluster_option = click.option(
    "--cluster",
    default="",
    metavar="ID",
    help="Use the newest backup of this cluster, if several clusters share the folder or prefix.",
)


class Opened(NamedTuple):
    """A backup that is being read. `size` is 0 if it is not known."""

    path: str
    reader: BackupReader
    size: int


def locate_backup(file: str, *, folder: bool = False) -> Location:
    """Splits a path or an S3 URL into a store and a file name. The name is empty for a folder.

    Raises click.BadParameter if `file` is invalid, and Failure if S3 support is not installed.
    """
    try:
        return locate(file, folder=folder, warn=warn)
    except ValueError as error:
        raise click.BadParameter(str(error)) from None
    except ModuleNotFoundError:
        text = f"S3 needs botocore, which is not installed: {install_command('s3')}"
        raise Failure(text) from None


@contextmanager
def opened(file: str, cluster_id: str) -> Iterator[Opened]:
    """Opens the backup at `file`, or standard input if `file` is "-".

    If `file` is a folder or an S3 prefix, its newest complete backup is opened. Raises Failure
    unless the id of the backup's cluster begins with `cluster_id`.
    """
    if file == STANDARD_STREAM:
        yield _require_cluster(Opened(file, BackupReader(sys.stdin.buffer), size=0), cluster_id)
        return
    store, name = locate_backup(file)
    # This is None if `file` is a folder or a prefix.
    stream_and_size = _open_unless_prefix(file) if name else None
    if stream_and_size is None:
        if name:  # `file` looked like an object's key, but is a prefix without its trailing slash.
            store = locate_backup(file, folder=True).store
        name = series.newest(store, cluster_id, partial(_warn_skipped, store)).name
        file = store.path(name)
        note(f"The newest backup is {file}")
        stream_and_size = store.open(name)
    stream, size = stream_and_size
    with stream:
        # Some S3 servers return an empty object when the key is a prefix.
        if not size and isinstance(store, Bucket):
            raise Failure(f"{file} is empty, and there are no backups under {file}/.")
        yield _require_cluster(Opened(file, BackupReader(stream), size), cluster_id)


def _warn_skipped(store: Store, backup: series.Backup) -> None:
    # The cluster is unknown only if S3 has archived the file, which makes it unreadable.
    problem = "incomplete" if backup.cluster else "archived"
    warn(f"{store.path(backup.name)} is {problem}: skipped.")


def _open_unless_prefix(file: str) -> tuple[BinaryIO, int] | None:
    """Opens `file`, and returns its stream and its size.

    Returns None if `file` turns out to be an S3 prefix that contains backups. This happens when the
    user omits the trailing slash.
    """
    store, name = locate_backup(file)
    if isinstance(store, Bucket) and not name.endswith(series.SUFFIX):
        with suppress(FileNotFoundError):
            stream, size = store.open(name)
            if size:  # Some S3 servers return an empty object when the key is a prefix.
                return stream, size
            stream.close()
        backups_under_prefix = locate_backup(file, folder=True).store.sizes(series.SUFFIX)
        if backups_under_prefix:
            return None
    return store.open(name)


def _require_cluster(backup: Opened, cluster_id: str) -> Opened:
    """Returns `backup`, or raises Failure if it belongs to another cluster."""
    actual_id = backup.reader.head.cluster_id
    if not actual_id.startswith(cluster_id):
        raise Failure(f"{backup.path} is a backup of cluster {actual_id}, not of {cluster_id}.")
    return backup


@contextmanager
def size_progress(size: int, label: str = "MiB") -> Iterator[Callable[[int], None]]:
    """Shows a progress bar for a transfer of about `size` bytes, unless the transfer is small.

    Yields a function that the caller calls with the number of bytes transferred so far.
    """
    total = size // MIB
    if total < PROGRESS_MIB_MIN:
        yield lambda done: None
        return
    with progress([label], total) as step:
        # `size` is an estimate, so the bar stays below 100% until the transfer has ended.
        yield lambda done: step(label, min(done // MIB, total - 1))
        step(label, total)


def head_document(head: BackupHead) -> dict[str, Any]:
    """Returns the fields of a backup's header for JSON output."""
    return {
        "cluster_id": head.cluster_id,
        "node_id": head.node_id,
        "server_version": head.server_version,
        "index": head.index,
        "term": head.terms[1],  # The Raft term of the last log entry in the backup.
        "stale": head.stale,
        "taken": datetime.fromtimestamp(head.wall_ms / 1000, UTC),
    }


def time_text(moment: datetime) -> str:
    """Formats a UTC time in ISO 8601, with whole seconds."""
    return f"{moment:%Y-%m-%dT%H:%M:%SZ}"


def backup_table(title: str, document: dict[str, Any]) -> RenderableType:
    """Returns a table that describes a backup, built from the command's JSON `document`."""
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
    if "states" in document:  # Only `taskq backup verify` reports the backup's contents.
        rows += [
            ("cluster time", duration_text(document["cluster_time"])),
            ("queues", count_text(document["queues"])),
            ("workers", count_text(document["workers"])),
            ("tasks", count_text(document["tasks"])),
        ]
        for state, count in document["states"].items():
            if count:
                rows.append((f"  {state}", count_text(count)))
    return pairs(title, rows)
