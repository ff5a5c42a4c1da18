"""Replaces a database folder so that a crash leaves either the old or the new database.

The progress is recorded in the folders' names. Below, X is the database's name, such as `state`.

A repair builds its replacement locally:

    X.ready.building   is being built. The next start deletes it.
    X.ready            is complete, checked and synced.
    set-aside/         receives the old X, and keeps it permanently.

This swap is committed when the old X moves to set-aside/. If the next start finds X.ready but no X,
it finishes the swap. If X still exists, the start deletes X.ready.

A snapshot from another node arrives while X is still in use, so X cannot be moved yet. Instead,
renaming the snapshot to X.received commits the swap:

    X.incoming     is being received. The next start deletes it.
    X.received     is complete and synced. It replaces X when the database is next opened.
    X.replaced     is the old X. It is deleted once the new X is in place.
    X.dropped      is a cancelled or superseded X.received that is being deleted.

The next start also deletes two other temporary folders:

    X.building     is a new database that is being created.
    X.checking     is a copy of X that a repair reads.
"""

import os
from pathlib import Path

from cluster.storage.folder.files import discard_unfinished, is_there, set_aside, sync_directory


def ready_name(directory: Path) -> Path:
    """Returns the path of a complete, locally built replacement for `directory`."""
    return directory.with_name(directory.name + ".ready")


def incoming_name(directory: Path) -> Path:
    """Returns the path of a snapshot that is being received to replace `directory`."""
    return directory.with_name(directory.name + ".incoming")


def received_name(directory: Path) -> Path:
    """Returns the path of a completely received snapshot that will replace `directory`."""
    return directory.with_name(directory.name + ".received")


def replaced_name(directory: Path) -> Path:
    """Returns the path to which `directory` is moved when a snapshot replaces it."""
    return directory.with_name(directory.name + ".replaced")


def decide_received(directory: Path) -> None:
    """Commits the incoming snapshot, which must be synced, as the next `directory`.

    Raises OSError.
    """
    drop_received(directory)
    os.rename(incoming_name(directory), received_name(directory))
    sync_directory(directory.parent)


def drop_received(directory: Path) -> None:
    """Deletes a received snapshot that has not been installed. Raises OSError.

    The snapshot is renamed first, so that a crash cannot leave a half-deleted X.received.
    """
    received = received_name(directory)
    dropped = directory.with_name(directory.name + ".dropped")
    discard_unfinished(dropped)
    if is_there(received):
        os.rename(received, dropped)
        sync_directory(directory.parent)
        discard_unfinished(dropped)


def put_received(directory: Path) -> None:
    """Installs a received snapshot, or finishes an installation that a crash interrupted.

    The database in `directory` must be closed. Raises OSError.
    """
    received = received_name(directory)
    replaced = replaced_name(directory)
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
    """Moves `directory` to `set-aside/`, and puts its `.ready` replacement in its place.

    Returns the original's new path, or None if there was no original. Raises OSError.
    """
    original = set_aside(directory) if is_there(directory) else None
    os.rename(ready_name(directory), directory)
    sync_directory(directory.parent)
    return original


def finish_swap(directory: Path) -> None:
    """Finishes or undoes an interrupted swap, and deletes temporary folders. Raises OSError."""
    ready = ready_name(directory)
    if is_there(ready):
        if is_there(directory):
            discard_unfinished(ready)
        else:
            os.rename(ready, directory)
            sync_directory(directory.parent)
    for suffix in (".building", ".checking", ".ready.building", ".incoming", ".dropped"):
        discard_unfinished(directory.with_name(directory.name + suffix))
