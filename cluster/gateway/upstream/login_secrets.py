"""Provides the secrets that encrypt the login cookies of the web UI.

Each API key has one secret, which is derived from the key's hash. A login is therefore valid on
every node that has the key, and ends when the key is removed. The secrets grant no other access.

The node writes the secrets to an anonymous file. The gateway process inherits that file, and reads
it whenever it needs a secret.
"""

import os
import tempfile
from collections.abc import Iterable
from hashlib import sha256

SECRET_SIZE = 32


def secret_of(key: str) -> bytes:
    """Returns the secret for an API key."""
    return _secret_of_hash(f"sha256:{sha256(key.encode()).hexdigest()}")


def _secret_of_hash(key_hash: str) -> bytes:
    return sha256(f"taskq login {key_hash}".encode()).digest()


def new_file() -> int:
    """Creates an empty anonymous file for the secrets, and returns its descriptor."""
    if hasattr(os, "memfd_create"):  # a container may have no folder that can be written
        descriptor: int = os.memfd_create("taskq-logins")
        return descriptor
    with tempfile.TemporaryFile() as file:
        return os.dup(file.fileno())


def write_secrets(descriptor: int, key_hashes: Iterable[str]) -> None:
    """Replaces the contents of the file with the secrets for these key hashes."""
    data = b"".join(map(_secret_of_hash, key_hashes))
    os.pwrite(descriptor, data, 0)
    os.ftruncate(descriptor, len(data))


def read_secrets(descriptor: int) -> list[bytes]:
    """Returns the secrets of the node's current API keys."""
    data = os.pread(descriptor, os.fstat(descriptor).st_size, 0)
    return [data[offset : offset + SECRET_SIZE] for offset in range(0, len(data), SECRET_SIZE)]
