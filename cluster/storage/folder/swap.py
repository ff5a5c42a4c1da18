"""Replaces a database by another one, so that a crash at any step loses neither.

    X.building     being built; deleted at the next start
    X.ready        complete, checked and synced; about to become X
    X              in use
    set-aside/     has the earlier X; never deleted

The swap is decided when X is moved away. If the next start finds X.ready and no X, it finishes the
swap. If X is still there, X.ready is only a copy, and is deleted.

A state that came from another node replaces X while X is complete and in use. So its name alone
decides the swap.

    X.incoming     being received; deleted at the next start
    X.received     complete and synced; becomes X at the next opening, even if X exists
    X.replaced     the earlier X; deleted when the new X is in its place
    X.dropped      an X.received that was given up or replaced by a newer one; deleted
"""

from __future__ import annotations

import os
from pathlib import Path

from cluster.storage.folder.files import discard_unfinished, is_there, set_aside, sync_directory


def ready_name(directory: Path) -> Path:
    """The path of a finished replacement for `directory`."""
    return directory.with_name(directory.name + ".ready")


def incoming_name(directory: Path) -> Path:
    """The path of a replacement for `directory` that is being received."""
    return directory.with_name(directory.name + ".incoming")


def received_name(directory: Path) -> Path:
    """The path of a received replacement for `directory` that is complete."""
    return directory.with_name(directory.name + ".received")


def replaced_name(directory: Path) -> Path:
    """The path to which `directory` is moved when a received replacement takes its place."""
    return directory.with_name(directory.name + ".replaced")


def decide_received(directory: Path) -> None:
    """Decide that the synced database at the incoming path is the next `directory`. Raises
    OSError."""
    drop_received(directory)
    os.rename(incoming_name(directory), received_name(directory))
    sync_directory(directory.parent)


def drop_received(directory: Path) -> None:
    """Delete a received replacement that was not installed. Raises OSError.

    A rename decides it, so that after a crash all of it exists, or nothing.
    """
    received = received_name(directory)
    dropped = directory.with_name(directory.name + ".dropped")
    discard_unfinished(dropped)
    if is_there(received):
        os.rename(received, dropped)
        sync_directory(directory.parent)
        discard_unfinished(dropped)


def put_received(directory: Path) -> None:
    """Install a received replacement, or finish an installation that a crash interrupted.

    `directory` must not be open. Raises OSError.
    """
    received, replaced = received_name(directory), replaced_name(directory)
    if is_there(received):
        if is_there(directory):
            discard_unfinished(replaced)
            os.rename(directory, replaced)
            sync_directory(directory.parent)
        os.rename(received, directory)
        sync_directory(directory.parent)
    if is_there(directory):
        discard_unfinished(replaced)


def swap_in(directory: Path) -> Path | None:
    """Set `directory` aside if it exists, and put its finished replacement in its place.

    Returns the new path of the original. Raises OSError.
    """
    original = set_aside(directory) if is_there(directory) else None
    os.rename(ready_name(directory), directory)
    sync_directory(directory.parent)
    return original


def finish_swap(directory: Path) -> None:
    """Finish or undo a swap that a crash interrupted. Raises OSError."""
    ready = ready_name(directory)
    if is_there(ready):
        if is_there(directory):
            discard_unfinished(ready)
        else:
            os.rename(ready, directory)
            sync_directory(directory.parent)
    for unfinished in (".building", ".checking", ".ready.building", ".incoming", ".dropped"):
        discard_unfinished(directory.with_name(directory.name + unfinished))
