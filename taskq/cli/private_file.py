"""Writes files that contain secrets, such as private keys."""

import os
from pathlib import Path

# Read and write for the owner, nothing for others.
MODE = 0o600


def write_private(path: Path, content: bytes) -> None:
    """Creates a file that only its owner can read.

    Raises FileExistsError if the file exists, because it may contain another secret. Raises OSError
    if writing fails.
    """
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, MODE), "wb") as file:
        file.write(content)
