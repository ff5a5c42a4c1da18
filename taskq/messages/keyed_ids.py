"""Ids that the cluster derives for itself, and that a limited API key cannot give to a task.

An id that is made of an idempotency key, or of a schedule's name and time, can be guessed. Another
tenant could submit a task with it first. The keyed id stands in for it. That depends on the queue,
so no id that is sent for another queue leads to it.
"""

from __future__ import annotations

from hashlib import sha256

# Beside the terms of a task: a hash of the submit, in hex. Its id then stands for a keyed id.
FINGERPRINT = "fingerprint"
FINGERPRINT_SIZE = 16
ANOTHER_BODY = "this idempotency key was used for a different request; use a new key"
# The middle of each keyed id. It has the version and variant of a UUIDv8.
_MARK = bytes.fromhex("8e7db1d5")


def keyed_id(place: str, given: bytes) -> bytes:
    """The id that stands in for `given` in a place, such as a queue."""
    digest = sha256(given + place.encode()).digest()
    return digest[:6] + _MARK + digest[6:12]


def is_keyed(task_id: bytes | None) -> bool:
    """Whether an id has the form that `keyed_id` gives."""
    return task_id is not None and task_id[6:10] == _MARK
