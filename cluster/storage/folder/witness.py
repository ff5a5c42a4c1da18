"""Maintains the witness, a small file with the number of the Raft log's last synced write batch.

A log that has lost its end looks like a valid, shorter log. Comparing it with the witness reveals
the loss.

The witness is updated after each sync of the log, before the batch is acknowledged. That update is
not synced. After a power cut the number may therefore be too low. That is harmless, because
only a log that is behind its witness is refused. After a clean stop the number is exact.

The file has two checksummed slots on separate disk pages. Writes alternate between them, so an
interrupted write damages only one slot.
"""

import os
import struct
import zlib
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from cluster.storage.errors import NewerFormat
from cluster.storage.folder.files import write_whole

WITNESS_FORMAT = 1
SLOT_SPACING = 4096  # bytes; gives each slot its own page
_SLOT = struct.Struct(">4sBQQ")  # magic, format, log id, batch number
_CHECKSUM = struct.Struct(">I")
SLOT_SIZE = _SLOT.size + _CHECKSUM.size
_MAGIC = b"tqwt"


@dataclass(frozen=True, slots=True)
class Attestation:
    """The content of a witness file: the id of its log, and the log's last synced batch."""

    log_id: int
    number: int


def encode_slot(log_id: int, number: int) -> bytes:
    """Returns the bytes of one slot, including its checksum."""
    body = _SLOT.pack(_MAGIC, WITNESS_FORMAT, log_id, number)
    return body + _CHECKSUM.pack(zlib.crc32(body))


def decode_slot(path: Path, slot: bytes) -> Attestation | None:
    """Parses one slot, or returns None if it is damaged. Raises NewerFormat."""
    if len(slot) < SLOT_SIZE:
        return None
    body = slot[: _SLOT.size]
    if zlib.crc32(body) != _CHECKSUM.unpack_from(slot, _SLOT.size)[0]:
        return None
    magic, version, log_id, number = _SLOT.unpack(body)
    if magic != _MAGIC:
        return None
    if version > WITNESS_FORMAT:
        raise NewerFormat(path, version, WITNESS_FORMAT)
    return Attestation(log_id, number)


def read_witness(path: Path) -> Attestation | None:
    """Returns the newest intact slot, or None if the file is missing or both slots are damaged.

    Raises NewerFormat, or OSError if the file cannot be read.
    """
    try:
        data = path.read_bytes()
    except FileNotFoundError:
        return None
    return max(_intact_slots(path, data), key=lambda slot: slot.number, default=None)


def _intact_slots(path: Path, data: bytes) -> list[Attestation]:
    slots = [decode_slot(path, data[start : start + SLOT_SIZE]) for start in (0, SLOT_SPACING)]
    return [slot for slot in slots if slot]


def lacks_slot(path: Path) -> bool:
    """Returns whether at least one slot is damaged. Raises OSError.

    The caller should then recreate the witness before using the log. Otherwise a second power cut
    could damage the only remaining slot.
    """
    return len(_intact_slots(path, path.read_bytes())) < 2


def create_witness(path: Path, log_id: int, number: int) -> None:
    """Durably writes a new witness with `number` in both slots. Raises OSError."""
    slot = encode_slot(log_id, number)
    write_whole(path, slot.ljust(SLOT_SPACING, b"\0") + slot)


class WitnessFile(Protocol):
    """The interface of `Witness`, which the simulated disk in tests also implements."""

    def write(self, number: int) -> None: ...
    def close(self) -> None: ...


class Witness:
    """An open witness file. The lowest bit of a batch number selects the slot."""

    def __init__(self, path: Path, log_id: int) -> None:
        self._log_id = log_id
        self._fd = os.open(path, os.O_RDWR | os.O_CLOEXEC)

    def write(self, number: int) -> None:
        """Records that batch `number` has been synced. Raises OSError."""
        os.pwrite(self._fd, encode_slot(self._log_id, number), SLOT_SPACING * (number & 1))

    def close(self) -> None:
        """Syncs and closes the file. A second call does nothing."""
        if self._fd < 0:
            return
        fd = self._fd
        self._fd = -1
        try:
            os.fsync(fd)
        finally:
            os.close(fd)
