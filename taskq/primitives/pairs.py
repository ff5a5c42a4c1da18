"""Serializes the key-value pairs of a node's state, for transfers between nodes and for backups.

Each pair has this layout, with big-endian sizes:

    key size (4 bytes) | value size (4 bytes) | key | value

A chunk is a sequence of complete pairs. Keys are in ascending order, within and across chunks.
"""

import struct

_SIZES = struct.Struct(">II")


def pack_pair(key: bytes, value: bytes) -> bytes:
    """Serializes one pair. Concatenate the results to build a chunk."""
    return _SIZES.pack(len(key), len(value)) + key + value


def unpack_pairs(chunk: bytes, after: bytes | None) -> list[tuple[bytes, bytes]]:
    """Returns the pairs in a chunk.

    `after` is the last key of the previous chunk, or None for the first chunk. Raises ValueError if
    the chunk is empty or truncated, or if its keys are out of order.
    """
    if not chunk:
        raise ValueError("a chunk without pairs")
    pairs: list[tuple[bytes, bytes]] = []
    offset = 0
    size = len(chunk)
    while offset < size:
        if offset + _SIZES.size > size:
            raise ValueError(f"a chunk ends within the sizes at byte {offset}")
        key_size, value_size = _SIZES.unpack_from(chunk, offset)
        key_start = offset + _SIZES.size
        value_start = key_start + key_size
        offset = value_start + value_size
        if offset > size:
            raise ValueError(f"a chunk ends within the pair at byte {key_start}")
        key = chunk[key_start:value_start]
        if after is not None and key <= after:
            raise ValueError(f"a chunk's keys do not ascend at byte {key_start}")
        pairs.append((key, chunk[value_start:offset]))
        after = key
    return pairs
