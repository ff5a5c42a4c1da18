"""`taskq cluster examine` and `recover`: one node continues alone after most are lost for good."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from taskq.cli.command import Command, Failure, json_option
from taskq.cli.local.process import require_broker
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
    found = [_examine(folder) for folder in folders]
    best = max(found, key=lambda one: one.rank)
    if as_json:
        print_json({"folders": [_document(one) for one in found], "most": best.node_id})
        return
    from taskq.cli.terminal.table import table

    columns = ("node", "last entry", "its term", "committed", "cluster", "members", "")
    rows = [
        (
            one.node_id,
            count_text(one.last_index),
            one.last_term,
            count_text(one.commit_index),
            one.cluster_id,
            list_text(sorted(one.members)),
            "; ".join((*one.trouble, *one.warnings)),
        )
        for one in found
    ]
    numbers = ("last entry", "its term", "committed")
    show(table("Data folders", columns, rows, numbers=numbers, keep=("node", "cluster")))
    if len({one.cluster_id for one in found}) > 1:
        note("These folders belong to different clusters, so they cannot be compared.")
    elif len(found) > 1:
        print_text(f"{best.node_id} has the most recent log (highest last term, then last entry).")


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

    It becomes the only member of a new cluster, with everything in its own log. Acknowledged data
    that only the lost nodes had is gone. The old members cannot join with their old data: start
    them with empty folders, and add them with `taskq cluster add`.
    """
    require_broker("cluster recover")
    from cluster.replication.offline.recovering import obstacles, recover
    from cluster.storage.errors import StorageError
    from taskq.cli.backup.restore import steps_to_grow

    found = _examine(folder)
    lines = _explain(found)
    if not as_json:
        for line in lines:
            print_text(line)
    problems = list(obstacles(found))
    if problems:
        raise Failure(f"Nothing was changed: {'; '.join(problems)}")
    if not accept_loss:
        raise Failure("Nothing was changed. Pass --accept-loss to recover the node.")
    if not _agreed(found, node_id, yes):
        raise Failure(
            f"Nothing was changed: the folder belongs to {found.node_id}. Pass --node-id"
            f" {found.node_id} to confirm."
        )
    try:
        done = recover(folder.absolute())
    except StorageError as error:
        raise Failure(str(error)) from error
    if as_json:
        document = {"findings": lines, "before": _document(done.before)}
        print_json(document | {"cluster_id": done.cluster_id, "kept": str(done.kept)})
        return
    print_text(f"{found.node_id} is the only member of the new cluster {done.cluster_id}.")
    print_text(steps_to_grow(found.node_id))


def _examine(folder: Path) -> Findings:
    from cluster.replication.offline.looking import examine
    from cluster.storage.errors import StorageError

    try:
        return examine(folder.absolute())
    except StorageError as error:
        raise Failure(str(error)) from error


def _explain(found: Findings) -> list[str]:
    others = sorted(set(found.members) - {found.node_id})
    unsure = found.last_index - found.commit_index
    lines = [
        f"{found.node_id} of cluster {found.cluster_id or '(none)'} has everything up to entry "
        f"{count_text(found.last_index)}, term {found.last_term}.",
        f"Members: {list_text(sorted(found.members))}. Recovering makes {found.node_id} the only "
        f"member of a new cluster"
        f"{f'; {list_text(others)} cannot join it with their old data' if others else ''}.",
    ]
    if unsure > 0:
        lines.append(
            f"{count_text(unsure)} of these entries may not have been acknowledged; they are kept."
        )
    lines.append(
        "Entries that only the other members have are lost, even if they were acknowledged."
    )
    return [*lines, *(f"NB: {warning}." for warning in found.warnings)]


def _agreed(found: Findings, node_id: str | None, yes: bool) -> bool:
    if node_id is not None:
        return node_id == found.node_id
    if yes:
        return True
    if not sys.stdin.isatty():
        return False
    sys.stderr.write(f"Type the node's id, {visible(found.node_id)}, to continue: ")
    sys.stderr.flush()
    return sys.stdin.readline().strip() == found.node_id


def _document(found: Findings) -> dict[str, Any]:
    return {
        "data_dir": str(found.path),
        "node_id": found.node_id,
        "cluster_id": found.cluster_id,
        "last_index": found.last_index,
        "last_term": found.last_term,
        "commit_index": found.commit_index,
        "state_index": found.state_index,
        "members": found.members,
        "trouble": list(found.trouble),
        "warnings": list(found.warnings),
    }
