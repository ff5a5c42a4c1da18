"""What seals the cookies of the page: one secret for each API key, made of the key's hash.

So a login holds on every node that has its key, whatever else differs, and ends with the key. The
node keeps the secrets in a file without a name, which the gateway inherits and reads when it needs
one. They give no access to anything else.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterable
from hashlib import sha256

SECRET_SIZE = 32


def secret_of(key: str) -> bytes:
    """The secret for an API key."""
    return _secret_of_hash(f"sha256:{sha256(key.encode()).hexdigest()}")


def _secret_of_hash(key_hash: str) -> bytes:
    return sha256(f"taskq login {key_hash}".encode()).digest()


def new_file() -> int:
    """The descriptor of an empty file for them."""
    if hasattr(os, "memfd_create"):  # a container may have no folder that can be written
        descriptor: int = os.memfd_create("taskq-logins")
        return descriptor
    with tempfile.TemporaryFile() as file:
        return os.dup(file.fileno())


def write_secrets(descriptor: int, key_hashes: Iterable[str]) -> None:
    """Replaces them by those of these keys."""
    data = b"".join(map(_secret_of_hash, key_hashes))
    os.pwrite(descriptor, data, 0)
    os.ftruncate(descriptor, len(data))


def read_secrets(descriptor: int) -> list[bytes]:
    """Those of the keys that the node has now."""
    data = os.pread(descriptor, os.fstat(descriptor).st_size, 0)
    return [data[at : at + SECRET_SIZE] for at in range(0, len(data), SECRET_SIZE)]
