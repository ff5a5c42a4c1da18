"""`taskq backup restore` and `taskq backup bootstrap`."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from taskq.cli.backup.files import cluster_option, opened, size_progress
from taskq.cli.command import Command, Failure, json_option, on_command_line
from taskq.cli.local.process import require_broker
from taskq.cli.terminal.output import note, print_answer, print_text
from taskq.cli.terminal.quantity import count_text, counted

if TYPE_CHECKING:
    from cluster.replication.links.group_settings import GroupSettings


@click.command("restore", cls=Command)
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
@cluster_option
@json_option
def restore_backup(
    file: str, data_dir: Path, node_id: str, form: str | None, cluster: str, as_json: bool
) -> None:
    """Create the data folder of a new cluster from FILE.

    FILE is a path, s3://BUCKET/KEY, or - for standard input. A folder, or a prefix that ends in a
    slash, means its newest complete backup.

    Nothing is overwritten. The new cluster has one member, this node; `taskq cluster add` adds
    others. It continues from the moment of the backup: tasks that ran later run again.
    """
    require_broker("backup restore")
    document = _restore(file, cluster, data_dir, node_id, form == "cluster" if form else None)
    print_answer(document, _summary(document), as_json)
    if as_json:
        return
    print_text(
        f"Start it with persistence.data_dir: {data_dir}, raft.node_id: {node_id}, "
        f"raft.enabled: {str(document['raft_enabled']).lower()}."
    )
    if document["raft_enabled"]:
        if not on_command_line("node_id"):
            print_text(
                "If the node has another id, such as its pod's name, delete the folder and restore"
                " again with --node-id."
            )
        print_text(steps_to_grow(node_id))


def steps_to_grow(node_id: str) -> str:
    """What follows when a node was made the only member of a new cluster. The order matters: an
    empty node would join the old cluster if one of its nodes still ran."""
    return (
        "To bring the other nodes back:\n"
        "1. Stop all of them, and empty their data folders.\n"
        f"2. Start {node_id}, and the others with {node_id} in raft.peers.\n"
        f"3. Run `taskq cluster status` at {node_id}. It shows the command that adds each node."
    )


@click.command("bootstrap", cls=Command)
@click.argument("file")
@click.option(
    "--config",
    "path",
    type=click.Path(dir_okay=False, path_type=Path),
    help="The node's configuration file (YAML).",
)
@cluster_option
@json_option
def bootstrap_backup(file: str, path: Path | None, cluster: str, as_json: bool) -> None:
    """Restore FILE if this node is about to found a new cluster; otherwise do nothing.

    Run it before every start of every node, with the node's configuration and environment. It
    restores only on the node with the lowest id in raft.peers, only if its folder is empty, and
    only after all other nodes have answered that they belong to no cluster. If it is killed, run it
    again.
    """
    require_broker("backup bootstrap")
    from cluster.config import load_config
    from cluster.config_translation import group_of

    config = load_config(path, os.environ, {})
    group, data_dir = group_of(config), Path(config.persistence.data_dir)
    node_id = config.raft.node_id
    if reason := _reason_against(group, data_dir):
        document = {"restored": None, "reason": reason}
        print_answer(document, f"Nothing was restored: {reason}.", as_json)
        return
    is_known = group is not None and (config.raft.advertise or config.raft.peers)
    address = group.members[node_id] if group and is_known else ""
    restored = _restore(file, cluster, data_dir, node_id, group is not None, address)
    print_answer({"restored": restored, "reason": None}, _summary(restored), as_json)


def _reason_against(group: GroupSettings | None, data_dir: Path) -> str:
    """Why this node must not restore; empty if it must."""
    from cluster.replication.offline.existing import existing_cluster
    from cluster.replication.offline.restoring import ACT
    from cluster.storage.errors import StorageError
    from cluster.storage.offline.new_folder import clear_unfinished, is_unused

    # No cluster is founded without the node with the lowest id, so the others need not wait here.
    if group is not None and (first := min(group.members)) != group.node_id:
        return f"only the first node restores, which is {first}"
    try:
        clear_unfinished(data_dir, ACT)
        if not is_unused(data_dir):
            return f"{data_dir} is already in use"
    except StorageError as error:
        raise Failure(str(error)) from error
    if group is not None and (found := asyncio.run(existing_cluster(group, note))):
        note("To replace an existing cluster with the backup, empty the data folders of all nodes.")
        return f"{found.node_id} already belongs to cluster {found.cluster_id}"
    return ""


def _restore(
    file: str, cluster: str, data_dir: Path, node_id: str, member: bool | None, address: str = ""
) -> dict[str, Any]:
    """`member` None means as in the backup. Returns the document for `--json`."""
    from cluster.replication.offline.restoring import restore

    with opened(file, cluster) as (_, reader, size):
        if member is None:
            member = reader.head.member_count > 1
        with _whole_or_none(data_dir.absolute()) as folder, size_progress(size) as reach:
            done = restore(
                reader, folder, node_id, member=member, address=address, on_progress=reach
            )
    return {
        "data_dir": str(data_dir),
        "node_id": node_id,
        "cluster_id": done.cluster_id,
        "raft_enabled": member,
        "backup_cluster_id": done.head.cluster_id,
        "index": done.head.index,
        "tasks": done.contents.tasks,
        "states": done.contents.states,
    }


def _summary(document: dict[str, Any]) -> str:
    return (
        f"{document['data_dir']} holds {counted(document['tasks'], 'task')}, as of entry "
        f"{count_text(document['index'])}. The id of the new cluster is {document['cluster_id']}."
    )


@contextmanager
def _whole_or_none(folder: Path) -> Iterator[Path]:
    """Removes what was written if the block fails. Raises Failure with the storage's message."""
    from cluster.replication.offline.restoring import ACT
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
            discard_folder(folder, ACT, keep=there)
        if isinstance(error, StorageError):
            raise Failure(str(error)) from error
        raise
