"""Makes Git ignore a node's data folder.

By default, the data folder is inside the working folder, which is often a Git repository. Without a
`.gitignore`, `git add .` would commit the tasks, and `git clean` would delete them.
"""

import contextlib
from collections.abc import Sequence
from fnmatch import fnmatchcase
from pathlib import Path

from cluster.storage.folder.files import write_whole

GIT_IGNORE_NAME = ".gitignore"
# The files that taskq creates in a data folder. The wildcards match their temporary versions.
NODE_PATTERNS = (
    "log",
    "log.*",
    "state",
    "state.*",
    "witness",
    "witness.*",
    "history",
    "history.*",
    "node.json*",
    "peers.json*",
    "skip.json*",
    "audit.log*",
    "lock",
    "set-aside",
    "gone",
    "unfinished",
    "unsynced",
)


def ignore_in_git(folder: Path, patterns: Sequence[str] = NODE_PATTERNS) -> None:
    """Writes a .gitignore into `folder`, unless it has one or is not writable.

    `patterns` are the names of taskq's files. If the folder also has other files, they are the
    user's, and stay visible to Git.
    """
    path = folder / GIT_IGNORE_NAME
    with contextlib.suppress(OSError):
        if path.exists():
            return
        names = [entry.name for entry in folder.iterdir()]
        if all(_matches(name, patterns) for name in names):
            rules = ["*"]
        else:
            rules = [f"/{pattern}" for pattern in (GIT_IGNORE_NAME, *patterns)]
        lines = ["# Created by taskq. These files hold your tasks.", *rules]
        write_whole(path, "".join(f"{line}\n" for line in lines).encode())


def _matches(name: str, patterns: Sequence[str]) -> bool:
    return any(fnmatchcase(name, pattern) for pattern in patterns)
