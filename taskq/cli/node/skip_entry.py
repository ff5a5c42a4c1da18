"""`taskq repair --skip-entry`: makes a stopped node skip a log entry that stops every node."""

from __future__ import annotations

from pathlib import Path

from taskq.cli.command import Failure
from taskq.cli.terminal.output import ask, note, print_json, print_text
from taskq.machine.records.entry import UnreadableEntry, decode_entry


def skip_entry(folder: Path, index: int, *, accepted: bool, as_json: bool) -> None:
    """Shows the entry, asks, and notes it as skipped. Raises Failure, StorageError."""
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
