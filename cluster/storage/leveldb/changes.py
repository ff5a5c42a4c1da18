"""Decodes the puts and deletions in LevelDB's write batches and in the blocks of its tables.

LevelDB's `db/write_batch.cc` and `table/block_builder.cc` define the formats. The functions raise
ValueError if the data is malformed. Their loops are hot, so they read a one-byte size themselves.
"""

import struct

# A key, its negated sequence number, and its value or None for a deletion. Changes sort as they do
# in a table: by key, and then newest first.
type Change = tuple[bytes, int, bytes | None]

KEY_SUFFIX_SIZE = 8  # in tables and manifests, a key ends with its type and its sequence number
_PUT = 1  # the type of a change that is not a deletion
_BATCH_HEAD = struct.Struct("<QI")  # the first sequence number, and the number of changes
_RESTART_SIZE = 4


def read_varint(data: bytes, offset: int) -> tuple[int, int]:
    """Reads a number of seven bits per byte, and returns it with the offset of the next byte."""
    value = 0
    shift = 0
    for byte in data[offset : offset + 10]:
        value |= (byte & 0x7F) << shift
        offset += 1
        if byte < 0x80:
            return value, offset
        shift += 7
    raise ValueError("a number is truncated")


def changes_in_batch(batch: bytes) -> list[Change]:
    """Returns the changes in one record of a write-ahead file, oldest first."""
    changes: list[Change] = []
    offset = _BATCH_HEAD.size
    try:
        first_sequence, count = _BATCH_HEAD.unpack_from(batch)
        for sequence in range(first_sequence, first_sequence + count):
            is_put = batch[offset] == _PUT
            size = batch[offset + 1]
            offset += 2
            if size >= 0x80:
                size, offset = read_varint(batch, offset - 1)
            key = batch[offset : offset + size]
            offset += size
            value = None
            if is_put:
                size = batch[offset]
                offset += 1
                if size >= 0x80:
                    size, offset = read_varint(batch, offset - 1)
                value = batch[offset : offset + size]
                offset += size
            changes.append((key, -sequence, value))
    except (IndexError, struct.error) as error:
        raise ValueError("a batch is truncated") from error
    if offset != len(batch):
        raise ValueError("a batch does not match its number of changes")
    return changes


def changes_in_block(block: bytes, *, is_index: bool = False) -> list[Change]:
    """Returns the changes in a data block, in order.

    An index block has the same format, but its entries have a value whatever their type is.
    """
    # The entries are followed by an array of restart points, and by that array's length.
    restart_count = int.from_bytes(block[-_RESTART_SIZE:], "little")
    entries_end = len(block) - _RESTART_SIZE * (restart_count + 1)
    changes: list[Change] = []
    key = b""
    offset = 0
    try:
        while offset < entries_end:
            # An entry has three sizes, the part of its key that differs from the previous key, and
            # its value.
            shared_size, rest_size, value_size = block[offset : offset + 3]
            if shared_size | rest_size >= 0x80:
                shared_size, offset = read_varint(block, offset)
                rest_size, offset = read_varint(block, offset)
                value_size, offset = read_varint(block, offset)
            elif value_size >= 0x80:
                value_size, offset = read_varint(block, offset + 2)
            else:
                offset += 3
            value_start = offset + rest_size
            key = key[:shared_size] + block[offset:value_start]
            offset = value_start + value_size
            sequence = int.from_bytes(key[1 - KEY_SUFFIX_SIZE :], "little")
            has_value = is_index or key[-KEY_SUFFIX_SIZE] == _PUT
            value = block[value_start:offset] if has_value else None
            changes.append((key[:-KEY_SUFFIX_SIZE], -sequence, value))
    except IndexError as error:
        raise ValueError("a key is too short") from error
    if offset != entries_end:
        raise ValueError("an entry goes past the end of its block")
    return changes
