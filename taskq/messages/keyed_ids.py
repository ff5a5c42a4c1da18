"""Derives task ids that one tenant cannot take away from another.

An id that is computed from an idempotency key, or from a schedule's name and time, can be guessed.
Another tenant could submit a task with that id first.

The cluster therefore replaces such an id with a *keyed id*, a hash of the id and the queue. The
same id in another queue yields a different keyed id. An API key that is limited to certain queues
cannot submit a keyed id directly.
"""

from hashlib import sha256

# The name of the submit option that requests a keyed id. Its value is the request's hash, in hex.
FINGERPRINT = "fingerprint"
# The size of that hash, in bytes.
FINGERPRINT_SIZE = 16
# The error message for a request that repeats an idempotency key with different content.
ANOTHER_BODY = "this idempotency key was used for a different request; use a new key"
# Marks an id as keyed. These bytes include the version and variant bits of a UUIDv8.
_MARK = bytes.fromhex("8e7db1d5")
_MARK_START = 6
_MARK_END = 10
# The bytes of the hash that fit into an id alongside the mark.
_HASH_SIZE = 12


def keyed_id(namespace: str, original_id: bytes) -> bytes:
    """Returns the keyed id that replaces `original_id` in a namespace, such as a queue."""
    digest = sha256(original_id + namespace.encode()).digest()
    return digest[:_MARK_START] + _MARK + digest[_MARK_START:_HASH_SIZE]


def is_keyed(task_id: bytes | None) -> bool:
    """Returns whether an id has the mark of a keyed id."""
    return task_id is not None and task_id[_MARK_START:_MARK_END] == _MARK
