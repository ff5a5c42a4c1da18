"""Implements `taskq cluster examine` and `taskq cluster recover`, for disaster recovery.

A cluster that has permanently lost a majority of its members cannot elect a leader. `examine` shows
which surviving node has the most recent log. `recover` makes that node the only member of a new
cluster. Both commands work on the data folders of stopped nodes.
"""

import sys
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from taskq.cli.command import Command, Failure, json_option
from taskq.cli.local.processes.process import require_broker
from taskq.cli.terminal.output import note, print_json, print_text, show
from taskq.cli.terminal.quantity import count_text, list_text
from taskq.text.visible import visible

if TYPE_CHECKING:
    from cluster.replication.offline.looking import Findings


FOLDER = click.Path(exists=True, file_okay=False, path_type=Path)


@click.command("examine", cls=Command)
@click.option(
    "--data-dir",
    "folders",
    required=True,
    multiple=True,
    metavar="DIR",
    type=FOLDER,
    help="Data folder of a stopped node. May be given more than once.",
)
@json_option
def examine_command(folders: tuple[Path, ...], as_json: bool) -> None:
    """Show how much of the log each stopped node has, and which is most recent.

    Nothing is changed. If most members are permanently lost, see `taskq cluster recover`.
    """
    require_broker("cluster examine")
    nodes = [_examine(folder) for folder in folders]
    # `rank` is the pair (Raft term, index) of a node's last log entry. Higher means more recent.
    most_recent = max(nodes, key=lambda node: node.rank)
    if as_json:
        print_json({"folders": [_document(node) for node in nodes], "most": most_recent.node_id})
        return
    from taskq.cli.terminal.table import table

    columns = ("node", "last entry", "its term", "committed", "cluster", "members", "")
    rows = [
        (
            node.node_id,
            count_text(node.last_index),
            node.last_term,
            count_text(node.commit_index),
            node.cluster_id,
            list_text(sorted(node.members)),
            "; ".join((*node.trouble, *node.warnings)),
        )
        for node in nodes
    ]
    numbers = ("last entry", "its term", "committed")
    show(table("Data folders", columns, rows, numbers=numbers, keep=("node", "cluster")))
    if len({node.cluster_id for node in nodes}) > 1:
        note("These folders belong to different clusters, so they cannot be compared.")
    elif len(nodes) > 1:
        print_text(
            f"{most_recent.node_id} has the most recent log (highest last term, then last entry)."
        )


@click.command("recover", cls=Command)
@click.option(
    "--data-dir",
    "folder",
    required=True,
    metavar="DIR",
    type=FOLDER,
    help="Data folder of a stopped node.",
)
@click.option(
    "--accept-loss",
    is_flag=True,
    help="Required. Accept the loss of entries that only the lost nodes had.",
)
@click.option(
    "--node-id", metavar="ID", help="Confirm with the node's id instead of typing it at the prompt."
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@json_option
def recover_command(
    folder: Path, accept_loss: bool, node_id: str | None, yes: bool, as_json: bool
) -> None:
    """Let one stopped node continue alone, after losing a majority permanently.

    The node becomes the only member of a new cluster, and keeps everything in its own log.
    Acknowledged data that only the lost nodes had is gone, so due tasks with at_most_once become
    dead letters. The old members cannot join with their old data. Start them with empty folders,
    and add them with `taskq cluster add`.
    """
    require_broker("cluster recover")
    from cluster.replication.offline.recovering import obstacles, recover
    from cluster.replication.offline.repairing import Report, repair
    from cluster.storage.errors import StorageError
    from taskq.cli.backup.at_most_once import confirm_raise, dead_letter_fields, dead_letter_text
    from taskq.cli.backup.restore import steps_to_grow

    node = _examine(folder)
    lines = _explain(node)
    if not as_json:
        for line in lines:
            print_text(line)

    def confirm_repair(report: Report) -> bool:
        if report.losses is None:
            return False  # `taskq repair` can do this without a recovery
        lines.extend(report.lines())
        if not as_json:
            for line in report.lines():
                print_text(line)
        _require_consent(node, accept_loss, node_id, yes)
        return True

    try:
        is_repaired = False
        if node.trouble and node.member and node.cluster_id:
            is_repaired = repair(node.path, confirm_repair, for_recovery=True).is_repaired
        if not is_repaired:
            problems = list(obstacles(node))
            if problems:
                raise Failure(f"Nothing was changed: {'; '.join(problems)}")
            _require_consent(node, accept_loss, node_id, yes)
        recovery = recover(folder.absolute(), partial(confirm_raise, yes=yes))
    except StorageError as error:
        raise Failure(str(error)) from error
    dead_letters = dead_letter_fields(recovery.due_tasks)
    if as_json:
        document = {"findings": lines, "before": _document(recovery.before), **dead_letters}
        print_json(document | {"cluster_id": recovery.cluster_id, "kept": str(recovery.kept)})
        return
    print_text(f"{node.node_id} is the only member of the new cluster {recovery.cluster_id}.")
    if recovery.due_tasks.ids:
        print_text(dead_letter_text(dead_letters))
    print_text(steps_to_grow(node.node_id))


def _examine(folder: Path) -> Findings:
    from cluster.replication.offline.looking import examine
    from cluster.storage.errors import StorageError

    try:
        return examine(folder.absolute())
    except StorageError as error:
        raise Failure(str(error)) from error


def _explain(node: Findings) -> list[str]:
    """Returns lines that tell the user what a recovery of `node` would keep and lose."""
    others = sorted(set(node.members) - {node.node_id})
    uncommitted_count = node.last_index - node.commit_index
    about_others = ""
    if others:
        about_others = f"; {list_text(others)} cannot join it with their old data"
    lines = [
        f"{node.node_id} of cluster {node.cluster_id or '(none)'} has everything up to entry "
        f"{count_text(node.last_index)}, term {node.last_term}.",
        f"Members: {list_text(sorted(node.members))}. Recovering makes {node.node_id} the only "
        f"member of a new cluster{about_others}.",
    ]
    if uncommitted_count > 0:
        lines.append(
            f"{count_text(uncommitted_count)} of these entries may not have been acknowledged;"
            " they are kept."
        )
    lines.append(
        "Entries that only the other members have are lost, even if they were acknowledged."
    )
    return [*lines, *(f"NB: {warning}." for warning in node.warnings)]


def _require_consent(node: Findings, accept_loss: bool, node_id: str | None, yes: bool) -> None:
    """Raises Failure unless the user accepts the loss and confirms the node."""
    if not accept_loss:
        raise Failure("Nothing was changed. Pass --accept-loss to recover the node.")
    if not _is_confirmed(node, node_id, yes):
        raise Failure(
            f"Nothing was changed: the folder belongs to {node.node_id}. Pass --node-id"
            f" {node.node_id} to confirm."
        )


def _is_confirmed(node: Findings, node_id: str | None, yes: bool) -> bool:
    """Returns whether the user confirms the recovery, with an option or by typing the node's id."""
    if node_id is not None:
        return node_id == node.node_id
    if yes:
        return True
    if not sys.stdin.isatty():
        return False
    sys.stderr.write(f"Type the node's id, {visible(node.node_id)}, to continue: ")
    sys.stderr.flush()
    return sys.stdin.readline().strip() == node.node_id


def _document(node: Findings) -> dict[str, Any]:
    return {
        "data_dir": str(node.path),
        "node_id": node.node_id,
        "cluster_id": node.cluster_id,
        "last_index": node.last_index,
        "last_term": node.last_term,
        "commit_index": node.commit_index,
        "state_index": node.state_index,
        "members": node.members,
        "trouble": list(node.trouble),
        "warnings": list(node.warnings),
    }
