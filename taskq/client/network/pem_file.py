"""Prepares certificate and key files for OpenSSL, which needs the path of a plain PEM file."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from taskq.text.pem import pem_of


@contextmanager
def pem_path(path: str | os.PathLike[str], wanted: str) -> Iterator[str]:
    """Yields the path of a plain PEM version of a file.

    If the file is already plain PEM, this is its own path. Otherwise it is the path of a converted
    copy, which exists until the `with` block ends.

    `wanted` is the type of PEM block that the file must contain, such as a certificate. Raises
    NotPem if there is no such block, and OSError if the file cannot be read.
    """
    raw = Path(path).read_bytes()
    pem = pem_of(raw, wanted)
    if pem == raw:
        yield os.fspath(path)
    elif hasattr(os, "memfd_create"):  # only on Linux, and not in every build of Python
        # An in-memory file keeps private keys off the disk, and works on a read-only file system.
        descriptor = os.memfd_create("pem")
        with open(descriptor, "wb", buffering=0) as file:
            file.write(pem)
            yield f"/proc/self/fd/{descriptor}"
    else:
        import tempfile  # Imported late, because it loads three libraries for compression.

        with tempfile.TemporaryDirectory() as folder:
            copy = Path(folder, "pem")
            copy.write_bytes(pem)
            yield str(copy)
