"""Records operators' manual changes to a data folder, such as a restore.

Each change appends one line of JSON to the file `audit.log` in the folder.
"""

import getpass
import json
import os
from datetime import UTC, datetime
from pathlib import Path

from cluster.storage.folder.files import sync_directory

AUDIT_NAME = "audit.log"


def note_act(path: Path, act: str, **facts: object) -> None:
    """Appends a line to the audit file of the folder at `path`, and syncs it.

    The line has the time, the action `act`, the current user, and `facts`. Raises OSError.
    """
    line = {
        "time": datetime.now(UTC).isoformat(timespec="seconds"),
        "act": act,
        "user": _user(),
        **facts,
    }
    with open(path / AUDIT_NAME, "a", encoding="utf-8") as file:
        file.write(json.dumps(line) + "\n")
        file.flush()
        os.fsync(file.fileno())
    sync_directory(path)


def _user() -> str:
    try:
        return getpass.getuser()
    except KeyError, OSError:  # in a container, the user id may have no name
        return str(os.getuid())
