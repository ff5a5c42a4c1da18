"""`taskq repair`: shows what can be kept of a damaged data folder, asks, and repairs it."""

from __future__ import annotations

from pathlib import Path

import click

from taskq.cli.command import Command, Failure, json_option
from taskq.cli.local.process import require_broker
from taskq.cli.node import skip_entry as skip
from taskq.cli.terminal.output import ask, note, print_answer, print_json, print_text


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
            skip.skip_entry(folder, skip_entry, accepted=accept_loss, as_json=as_json)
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
