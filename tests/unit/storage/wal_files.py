"""Builds LevelDB's write-ahead files for tests."""

import struct

from cluster.storage.leveldb.wal import BLOCK_SIZE, FIRST, FULL, HEAD_SIZE, LAST, MIDDLE, masked_crc


def frame_records(records: list[bytes]) -> bytes:
    """Returns the content of a write-ahead file that holds `records`."""
    file = bytearray()
    for record in records:
        remaining = record
        is_first = True
        while True:
            left_in_block = BLOCK_SIZE - len(file) % BLOCK_SIZE
            if left_in_block < HEAD_SIZE:
                file += bytes(left_in_block)  # padding
                continue
            capacity = left_in_block - HEAD_SIZE
            part = remaining[:capacity]
            remaining = remaining[capacity:]
            if remaining:
                kind = FIRST if is_first else MIDDLE
            else:
                kind = FULL if is_first else LAST
            is_first = False
            checksum = masked_crc(bytes([kind]) + part)
            file += struct.pack("<IHB", checksum, len(part), kind) + part
            if not remaining:
                break
    return bytes(file)
