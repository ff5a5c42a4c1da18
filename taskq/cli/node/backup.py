"""`taskq backup`: takes a backup of a running cluster, checks a backup, restores it into a
folder."""

from __future__ import annotations

import asyncio
import contextlib
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, BinaryIO

import click

from taskq.backup.contents import Contents
from taskq.backup.file_format import Head
from taskq.backup.reading import BackupReader
from taskq.backup.writing import BackupWriter
from taskq.cli.command import CommandGroup, Failure, cluster_options, json_option
from taskq.cli.local.process import require_broker
from taskq.cli.terminal.output import note, print_json, print_text, show
from taskq.cli.terminal.progress import Step, progress
from taskq.cli.terminal.quantity import count_text, size_text
from taskq.client.backup import BackupSource, open_backup
from taskq.limits import MIB
from taskq.text.duration import duration_text

STDOUT = "-"
# Smaller backups get no progress bar: they are done at once. MiB.
SHOWN_MIN = 16


@click.group("backup", cls=CommandGroup)
def backup_command() -> None:
    """Take a backup of a running cluster, check it, restore it."""


@backup_command.command("create")
@click.argument("file")
@click.option("--node", default="", metavar="NODE", help="Node to read from: its id or host:port.")
@click.option(
    "--stale",
    is_flag=True,
    help="Back up the node's disk as it is, possibly without the latest changes. This works without"
    " a leader.",
)
@click.option("--overwrite", is_flag=True, help="Replace FILE if it exists.")
@cluster_options
def create_backup(
    file: str,
    node: str,
    stale: bool,
    overwrite: bool,
    url: str | None,
    request_timeout: float,
    as_json: bool,
) -> None:
    """Write the state of the cluster to FILE, or with - to standard output.

    The backup holds everything that was acknowledged before. It is read from a follower if there is
    one, and the cluster keeps running meanwhile. FILE appears when it is complete. Only you can
    read it, because it holds all payloads and results.
    """
    path = None if file == STDOUT else Path(file)
    if path is None and sys.stdout.isatty():
        raise Failure("Cannot write a backup to a terminal: specify a file, or use a pipe.")
    document = asyncio.run(_fetch(path, url, node, stale, overwrite, request_timeout))
    if path is None:
        note(f"{size_text(document['size'])}, entry {count_text(document['index'])}")
    elif as_json:
        print_json({"file": str(path), **document})
    else:
        show(_facts(f"Backup {path}", document))


async def _fetch(
    path: Path | None,
    url: str | None,
    node: str,
    stale: bool,
    overwrite: bool,
    request_timeout: float,
) -> dict[str, Any]:
    with BackupWriter(path, overwrite=overwrite) as writer:
        source = await open_backup(url, node=node, stale=stale, timeout=request_timeout)
        async with source:
            writer.begin(source.head)
            await _copy(source, writer)
        sha256 = writer.finish()
    return _document(source.head) | {"size": writer.size, "sha256": sha256}


async def _copy(source: BackupSource, writer: BackupWriter) -> None:
    """Copies chunk by chunk, with a progress bar in MiB whose end is an estimate. Raises NotWhole
    if the state from the node is incomplete."""
    contents = Contents()
    total = max(1, source.size // MIB)
    with _progress(total) as step:
        async for chunk in source.chunks():
            contents.add(chunk)
            writer.add(chunk)
            step("MiB", min(writer.size // MIB, total))
        step("MiB", total)
    contents.check()


@backup_command.command("verify")
@click.argument("file")
@json_option
def verify_backup(file: str, as_json: bool) -> None:
    """Read all of FILE (- for standard input), check every checksum, and count the tasks."""
    with _opened(file) as stream:
        reader = BackupReader(stream)
        contents = Contents()
        total = max(1, Path(file).stat().st_size // MIB) if file != STDOUT else 1
        with _progress(total) as step:
            for chunk in reader.chunks():
                contents.add(chunk)
                step("MiB", min(reader.size // MIB, total))
            step("MiB", total)
        contents.check()
    document = _document(reader.head) | {
        "size": reader.size,
        "sha256": reader.sha256,
        "tasks": contents.tasks,
        "states": contents.states,
        "queues": contents.queues,
        "workers": contents.workers,
        "cluster_time": contents.elapsed_ms / 1000,
    }
    if as_json:
        print_json({"file": file, "whole": True, **document})
    else:
        show(_facts(f"Backup {file}: valid", document))


@backup_command.command("restore")
@click.argument("file")
@click.option(
    "--data-dir",
    required=True,
    metavar="DIR",
    type=click.Path(path_type=Path),
    help="The new data folder. It must be empty or not exist.",
)
@click.option(
    "--node-id", default="node1", show_default=True, help="The node's raft.node_id.", metavar="ID"
)
@click.option(
    "--form",
    type=click.Choice(["cluster", "single"]),
    help="cluster for raft.enabled true, single for false. Default: as in the backup.",
)
@json_option
def restore_backup(
    file: str, data_dir: Path, node_id: str, form: str | None, as_json: bool
) -> None:
    """Create the data folder of a new cluster from FILE (- for standard input).

    Nothing is overwritten. The new cluster has one member, this node; `taskq cluster add` adds
    others. It continues from the moment of the backup: tasks that ran later run again.
    """
    require_broker("backup restore")
    from cluster.replication.offline.restoring import restore

    with _opened(file) as stream:
        reader = BackupReader(stream)
        member = form == "cluster" if form else reader.head.member_count > 1
        total = max(1, Path(file).stat().st_size // MIB) if file != STDOUT else 1
        with _whole_or_none(data_dir.absolute()) as folder, _progress(total) as step:
            done = restore(
                reader,
                folder,
                node_id,
                member=member,
                on_progress=lambda size: step("MiB", min(size // MIB, total)),
            )
            step("MiB", total)
    document = {
        "data_dir": str(data_dir),
        "node_id": node_id,
        "cluster_id": done.cluster_id,
        "raft_enabled": member,
        "backup_cluster_id": done.head.cluster_id,
        "index": done.head.index,
        "tasks": done.contents.tasks,
        "states": done.contents.states,
    }
    if as_json:
        print_json(document)
        return
    print_text(
        f"{data_dir} holds {count_text(done.contents.tasks)} tasks, as of entry "
        f"{count_text(done.head.index)}. The id of the new cluster is {done.cluster_id}."
    )
    print_text(
        f"Start it with persistence.data_dir: {data_dir}, raft.node_id: {node_id}, "
        f"raft.enabled: {str(member).lower()}."
    )


@contextmanager
def _whole_or_none(folder: Path) -> Iterator[Path]:
    """Removes what was written if the block fails. Raises Failure with the storage's message."""
    from cluster.storage.errors import FolderInUse, NotEmpty, StorageError, Unfinished
    from cluster.storage.offline.new_folder import discard_folder

    there = folder.exists()
    try:
        yield folder
    except (FolderInUse, NotEmpty, Unfinished) as error:
        raise Failure(str(error)) from error
    except BaseException as error:
        # If it cannot be removed, every node refuses the folder and says what to do.
        with contextlib.suppress(OSError, StorageError):
            discard_folder(folder, "the restore", keep=there)
        if isinstance(error, StorageError):
            raise Failure(str(error)) from error
        raise


@contextmanager
def _progress(total: int) -> Iterator[Step]:
    """A progress bar in MiB, except for small backups."""
    if total < SHOWN_MIN:
        yield lambda label, count: None
    else:
        with progress(["MiB"], total) as step:
            yield step


def _opened(file: str) -> BinaryIO:
    return sys.stdin.buffer if file == STDOUT else open(file, "rb")


def _document(head: Head) -> dict[str, Any]:
    taken = datetime.fromtimestamp(head.wall_ms / 1000, UTC)
    return {
        "cluster_id": head.cluster_id,
        "node_id": head.node_id,
        "server_version": head.server_version,
        "index": head.index,
        "term": head.terms[1],
        "stale": head.stale,
        "taken": taken,
    }


def _facts(title: str, document: dict[str, Any]) -> Any:
    """A table with the facts of a backup."""
    from taskq.cli.terminal.table import pairs

    rows = [
        ("cluster", document["cluster_id"]),
        ("read from", f"{document['node_id']}, taskq {document['server_version']}"),
        ("taken", document["taken"].isoformat(timespec="seconds").replace("+00:00", "Z")),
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
