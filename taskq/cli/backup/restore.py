"""Implements `taskq backup restore` and `taskq backup bootstrap`.

Both create the data folder of a new cluster's first node from a backup. `restore` is run by hand.
`bootstrap` is for start-up scripts, and does nothing if a cluster already exists.
"""

import asyncio
import contextlib
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from taskq.cli.backup.at_most_once import (
    confirm_raise,
    dead_letter_fields,
    dead_letter_text,
    yes_option,
)
from taskq.cli.backup.files import cluster_option, opened, size_progress
from taskq.cli.command import Command, Failure, json_option, on_command_line
from taskq.cli.local.processes.process import require_broker
from taskq.cli.terminal.output import note, print_answer, print_text
from taskq.cli.terminal.quantity import count_text, counted

if TYPE_CHECKING:
    from cluster.replication.links.group_settings import GroupSettings

new_folder_option = click.option(
    "--data-dir",
    required=True,
    metavar="DIR",
    type=click.Path(path_type=Path),
    help="The new data folder. It must be empty or not exist.",
)


@click.command("restore", cls=Command)
@click.argument("file")
@new_folder_option
@click.option(
    "--node-id", default="node1", show_default=True, help="The node's raft.node_id.", metavar="ID"
)
@click.option(
    "--form",
    type=click.Choice(["cluster", "single"]),
    help="Use cluster if the node will have raft.enabled, otherwise single. Default: as in the"
    " backup.",
)
@cluster_option
@yes_option
@json_option
def restore_backup(
    file: str,
    data_dir: Path,
    node_id: str,
    form: str | None,
    cluster: str,
    yes: bool,
    as_json: bool,
) -> None:
    """Create the data folder of a new cluster from FILE.

    FILE is a path, s3://BUCKET/KEY, or - for standard input. If FILE is a folder or an S3 prefix
    that ends in a slash, the newest complete backup in it is used.

    Nothing is overwritten. This node is the only member of the new cluster; add others with `taskq
    cluster add`. The cluster continues from the time of the backup, so tasks that have run since
    then will run again. Due tasks with at_most_once become dead letters instead.
    """
    require_broker("backup restore")
    raft_enabled = None
    if form:
        raft_enabled = form == "cluster"
    document = _restore(file, cluster, data_dir, node_id, raft_enabled, yes=yes)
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
    """Returns instructions for adding nodes to a new cluster whose only member is `node_id`.

    All old nodes must be stopped first. Otherwise a node with an empty folder would join the old
    cluster.
    """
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
@yes_option
@json_option
def bootstrap_backup(file: str, path: Path | None, cluster: str, yes: bool, as_json: bool) -> None:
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
    group = group_of(config)  # The Raft settings, or None if Raft is disabled.
    data_dir = Path(config.persistence.data_dir)
    node_id = config.raft.node_id
    reason = _reason_to_skip_restore(group, data_dir)
    if reason:
        document = {"restored": None, "reason": reason}
        print_answer(document, f"Nothing was restored: {reason}.", as_json)
        return
    # This node's Raft address. It is left empty unless the user has configured one.
    address = ""
    if group and (config.raft.advertise or config.raft.peers):
        address = group.members[node_id]
    restored = _restore(
        file, cluster, data_dir, node_id, raft_enabled=group is not None, address=address, yes=yes
    )
    print_answer({"restored": restored, "reason": None}, _summary(restored), as_json)


def _reason_to_skip_restore(group: GroupSettings | None, data_dir: Path) -> str:
    """Returns why this node must not restore the backup, or an empty string if it should."""
    from cluster.replication.offline.existing import existing_cluster
    from cluster.replication.offline.restoring import ACT
    from cluster.storage.errors import StorageError
    from cluster.storage.offline.new_folder import clear_unfinished, is_unused

    # Only the node with the lowest id restores. The other nodes cannot found an empty cluster in
    # the meantime, because founding needs that node.
    if group is not None:
        first = min(group.members)
        if first != group.node_id:
            return f"only the first node restores, which is {first}"
    try:
        # Remove the remains of a restore that was killed. An unfinished folder has a marker that
        # names the operation, and `ACT` is the name for a restore.
        clear_unfinished(data_dir, ACT)
        if not is_unused(data_dir):
            return f"{data_dir} is already in use"
    except StorageError as error:
        raise Failure(str(error)) from error
    if group is None:
        return ""
    existing = asyncio.run(existing_cluster(group, note))
    if existing:
        note("To replace an existing cluster with the backup, empty the data folders of all nodes.")
        return f"{existing.node_id} already belongs to cluster {existing.cluster_id}"
    return ""


def _restore(
    file: str,
    cluster: str,
    data_dir: Path,
    node_id: str,
    raft_enabled: bool | None,
    address: str = "",
    *,
    yes: bool,
) -> dict[str, Any]:
    """Restores a backup into `data_dir`, and returns the document for `--json`.

    If `raft_enabled` is None, Raft is enabled if the backup's cluster had several members.
    """
    from cluster.replication.offline.restoring import restore

    with opened(file, cluster) as (_, reader, size):
        if raft_enabled is None:
            raft_enabled = reader.head.member_count > 1
        with discarded_on_failure(data_dir.absolute()) as folder, ExitStack() as progress_bar:
            show_progress = progress_bar.enter_context(size_progress(size))

            def confirm(explanation: str) -> bool:
                progress_bar.close()  # It would draw over the question.
                return confirm_raise(explanation, yes=yes)

            restored = restore(
                reader,
                folder,
                node_id,
                member=raft_enabled,
                address=address,
                on_progress=show_progress,
                confirm_raise=confirm,
            )
    return {
        "data_dir": str(data_dir),
        "node_id": node_id,
        "cluster_id": restored.cluster_id,
        "raft_enabled": raft_enabled,
        "backup_cluster_id": restored.head.cluster_id,
        "index": restored.head.index,
        "tasks": restored.contents.tasks,
        "states": restored.contents.states,
        **dead_letter_fields(restored.due_tasks),
    }


def _summary(document: dict[str, Any]) -> str:
    text = (
        f"{document['data_dir']} holds {counted(document['tasks'], 'task')}, as of entry "
        f"{count_text(document['index'])}. The id of the new cluster is {document['cluster_id']}."
    )
    return f"{text} {dead_letter_text(document)}".rstrip()


@contextmanager
def discarded_on_failure(folder: Path) -> Iterator[Path]:
    """Yields `folder`, and removes the partly restored data if the `with` block fails.

    A storage error is converted to a Failure with the same message.
    """
    from cluster.replication.offline.restoring import ACT
    from cluster.storage.errors import FolderInUse, NotEmpty, StorageError, Unfinished
    from cluster.storage.offline.new_folder import discard_folder

    already_existed = folder.exists()
    try:
        yield folder
    except (FolderInUse, NotEmpty, Unfinished) as error:
        # The restore refused to use the folder, so the content is not ours to remove.
        raise Failure(str(error)) from error
    except BaseException as error:
        # A failed removal is safe, because nodes refuse to start from an unfinished folder.
        with contextlib.suppress(OSError, StorageError):
            discard_folder(folder, ACT, keep=already_existed)
        if isinstance(error, StorageError):
            raise Failure(str(error)) from error
        raise
