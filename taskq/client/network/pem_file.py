"""Hands certificate and key files to OpenSSL, which takes paths and reads only plain PEM."""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from taskq.text.pem import pem_of


@contextmanager
def pem_path(path: str | os.PathLike[str], wanted: str) -> Iterator[str]:
    """The path of a file with the same blocks in plain PEM. If the file is plain PEM, that is its
    own path.

    Raises NotPem if no block is what `wanted` says (see `pem_of`), and OSError."""
    raw = Path(path).read_bytes()
    pem = pem_of(raw, wanted)
    if pem == raw:
        yield os.fspath(path)
    elif sys.platform == "linux":
        # In memory, so that no copy of a key is on a disk. The file system may also be read-only.
        descriptor = os.memfd_create("pem")
        with open(descriptor, "wb", buffering=0) as file:
            file.write(pem)
            yield f"/proc/self/fd/{descriptor}"
    else:
        with tempfile.TemporaryDirectory() as folder:
            copy = Path(folder, "pem")
            copy.write_bytes(pem)
            yield str(copy)
