"""`taskq repair`: shows what can be kept of a damaged data folder, asks, and repairs it."""

from __future__ import annotations

from pathlib import Path

import click

from taskq.cli.command import Command, Failure, json_option
from taskq.cli.local.process import require_broker
from taskq.cli.terminal.output import ask, note, print_answer, print_json, print_text
from taskq.machine.records.entry import UnreadableEntry, decode_entry


@click.command("repair", cls=Command)
@click.argument("folder", metavar="DIR", type=click.Path(file_okay=False, path_type=Path))
@click.option(
    "--yes",
    is_flag=True,
    help="Do not ask for confirmation, unless acknowledged data would be lost.",
)
@click.option(
    "--accept-loss", is_flag=True, help="Do not ask for confirmation, even if data would be lost."
)
@click.option("--dry-run", is_flag=True, help="Only show what is damaged.")
@click.option(
    "--skip-entry",
    type=click.IntRange(2),
    metavar="INDEX",
    help="Skip a log entry that crashes every node. Do the same on all nodes.",
)
@json_option
def repair_command(
    folder: Path,
    yes: bool,
    accept_loss: bool,
    dry_run: bool,
    skip_entry: int | None,
    as_json: bool,
) -> None:
    """Repair the data folder of a stopped node.

    Shows what is damaged and what can be kept, and asks before it changes anything. The original
    files are kept beside the folder, never deleted.
    """
    require_broker("repair")
    from cluster.storage.errors import StorageError
    from cluster.storage.offline.repair import examine, repair

    if not folder.is_dir():
        raise Failure(f"{folder} is not a folder.")
    folder = folder.absolute()
    try:
        if skip_entry is not None:
            _skip_entry(folder, skip_entry, accepted=accept_loss, as_json=as_json)
            return
        found = examine(folder)
        lines = found.lines()
        if not as_json:
            for line in lines:
                print_text(line)
        document = {"healthy": found.healthy, "lossless": found.lossless, "findings": lines}
        if found.healthy or dry_run:
            text = "Nothing to repair." if found.healthy else "Nothing was changed."
            print_answer(document | {"repaired": False, "set_aside": []}, text, as_json)
            return
        if not _agreed(found.lossless, yes, accept_loss):
            raise Failure(
                "Nothing was changed. Pass --yes to repair if no data is lost, or --accept-loss to"
                " repair in any case."
            )
        done = repair(folder, accept_loss=not found.lossless)
    except StorageError as error:
        raise Failure(str(error)) from error
    set_aside = [str(path) for path in done.set_aside]
    if as_json:
        print_json(document | {"repaired": True, "set_aside": set_aside})
        return
    print_text("Repaired.")
    for path in set_aside:
        print_text(f"The original is now {path}")


def _agreed(lossless: bool, yes: bool, accept_loss: bool) -> bool:
    if accept_loss or (lossless and yes):
        return True
    if not lossless:
        note("Acknowledged data will be lost (see above).")
    return ask("Repair the folder?" if lossless else "Repair the folder and accept the loss?")


def _skip_entry(folder: Path, index: int, *, accepted: bool, as_json: bool) -> None:
    """Makes a stopped node skip a log entry that crashes every node: shows the entry, asks, and
    notes it as skipped. Raises Failure, StorageError."""
    from cluster.storage.offline.skipping import add_skip, find_entry

    found = find_entry(folder, index)
    content = _content(found.entry)
    if not as_json:
        print_text(
            f"Entry {index}, term {found.term}, {len(found.entry)} bytes, checksum "
            f"{found.checksum:08x}: {content}"
        )
    if not accepted:
        note("The changes in this entry will be lost, even if they were acknowledged. The other")
        note("nodes must skip the same entry, with the same checksum, before they are started.")
        if not ask(f"Skip entry {index} on this node?"):
            raise Failure(
                "Nothing was changed. Pass --accept-loss to skip the entry without confirmation."
            )
    add_skip(folder, found)
    if as_json:
        checksum = f"{found.checksum:08x}"
        print_json({"index": index, "term": found.term, "checksum": checksum, "content": content})
    else:
        print_text(f"This node will skip entry {index} when it starts.")


def _content(entry: bytes) -> str:
    try:
        return ", ".join(type(command).__name__ for command in decode_entry(entry)[2]) or "nothing"
    except UnreadableEntry as error:
        return str(error)
