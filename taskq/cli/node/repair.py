"""Implements `taskq repair`, which repairs the data folder of a stopped node.

The command can also mark an entry of the replicated log to be skipped, if applying that entry
crashes every node.
"""

from pathlib import Path

import click

from taskq.cli.command import Command, Failure, json_option
from taskq.cli.local.processes.process import require_broker
from taskq.cli.terminal.output import ask, note, print_answer, print_text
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
    type=click.IntRange(2),  # Entry 1 is a no-op that starts every log.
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

    The command shows what is damaged and which tasks are affected, and asks for confirmation. Tasks
    that have lost their payloads become dead letters. The original files are kept in set-aside/.
    """
    require_broker("repair")
    from cluster.replication.offline.repairing import Report, repair
    from cluster.storage.errors import StorageError

    def show(report: Report) -> None:
        if not as_json:
            for line in report.lines():
                print_text(line)

    def confirm(report: Report) -> bool:
        show(report)
        return not dry_run and _is_confirmed(report.lossless, yes, accept_loss)

    if not folder.is_dir():
        raise Failure(f"{folder} is not a folder.")
    folder = folder.absolute()
    try:
        if skip_entry is not None:
            _skip_entry(folder, skip_entry, accepted=accept_loss, dry_run=dry_run, as_json=as_json)
            return
        report = repair(folder, confirm)
    except StorageError as error:
        raise Failure(str(error)) from error
    if report.healthy:
        show(report)
        text = "Nothing to repair."
    elif report.is_repaired:
        text = "Repaired."
    elif dry_run:
        text = "Nothing was changed."
    else:
        raise Failure(
            "Nothing was changed. Pass --yes to repair if no data is lost, or --accept-loss to"
            " repair in any case."
        )
    document = {
        "healthy": report.healthy,
        "lossless": report.lossless,
        "findings": report.lines(),
        "tasks": report.tasks(),
        "repaired": report.is_repaired,
        "set_aside": [str(path) for path in report.set_aside],
    }
    print_answer(document, text, as_json)
    if not as_json:
        for path in report.set_aside:
            print_text(f"The original is now {path}")


def _is_confirmed(lossless: bool, yes: bool, accept_loss: bool) -> bool:
    """Returns whether the repair may proceed. Prompts the user unless an option confirms it."""
    if accept_loss or (lossless and yes):
        return True
    if not lossless:
        note("Acknowledged data will be lost (see above).")
    return ask("Repair the folder?" if lossless else "Repair the folder and accept the loss?")


def _skip_entry(folder: Path, index: int, *, accepted: bool, dry_run: bool, as_json: bool) -> None:
    """Shows the log entry at `index`, and marks it to be skipped after the user confirms.

    Raises Failure if the user declines, and StorageError if the folder cannot be used.
    """
    from cluster.storage.offline.skipping import add_skip, find_entry

    record = find_entry(folder, index)
    content = _describe_entry(record.entry)
    if not as_json:
        print_text(
            f"Entry {index}, term {record.term}, {len(record.entry)} bytes, checksum "
            f"{record.checksum:08x}: {content}"
        )
    checksum = f"{record.checksum:08x}"
    document = {"index": index, "term": record.term, "checksum": checksum, "content": content}
    if dry_run:
        print_answer(document, "Nothing was changed.", as_json)
        return
    if not accepted:
        note("The changes in this entry will be lost, even if they were acknowledged. The other")
        note("nodes must skip the same entry, with the same checksum, before they are started.")
        if not ask(f"Skip entry {index} on this node?"):
            raise Failure(
                "Nothing was changed. Pass --accept-loss to skip the entry without confirmation."
            )
    add_skip(folder, record)
    print_answer(document, f"This node will skip entry {index} when it starts.", as_json)


def _describe_entry(entry: bytes) -> str:
    """Returns the names of the commands in a log entry, or the reason why it is unreadable."""
    try:
        _elapsed_ms, _wall_ms, commands = decode_entry(entry)
        return ", ".join(type(command).__name__ for command in commands) or "nothing"
    except UnreadableEntry as error:
        return str(error)
