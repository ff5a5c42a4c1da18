"""The witness: a small file with the number of the last synced log batch.

The log alone cannot show that its end is missing. The witness is written when a sync has returned,
before any message or answer that waited for it goes out. It is not synced itself. After a power cut
it may be older, which is harmless: its number is then only too low. For damage at rest it is exact.
It has two slots, each with a checksum and on its own page. They are written in turn, so that a torn
write damages only one.
"""

from __future__ import annotations

import os
import struct
import zlib
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from cluster.storage.errors import NewerFormat
from cluster.storage.folder.files import write_whole

WITNESS_FORMAT = 1
SLOT_SPACING = 4096  # bytes; a page of its own per slot
_SLOT = struct.Struct(">4sBQQ")  # magic, format, log id, batch number
_CHECK = struct.Struct(">I")
SLOT_SIZE = _SLOT.size + _CHECK.size
_MAGIC = b"tqwt"


@dataclass(frozen=True, slots=True)
class Attestation:
    """The content of a witness file: the id of its log, and the log's last synced batch."""

    log_id: int
    number: int


def encode_slot(log_id: int, number: int) -> bytes:
    """One slot's bytes."""
    body = _SLOT.pack(_MAGIC, WITNESS_FORMAT, log_id, number)
    return body + _CHECK.pack(zlib.crc32(body))


def decode_slot(path: Path, slot: bytes) -> Attestation | None:
    """The attestation in one slot; None if it is unreadable. Raises NewerFormat."""
    if len(slot) < SLOT_SIZE:
        return None
    body = slot[: _SLOT.size]
    if zlib.crc32(body) != _CHECK.unpack_from(slot, _SLOT.size)[0]:
        return None
    magic, version, log_id, number = _SLOT.unpack(body)
    if magic != _MAGIC:
        return None
    if version > WITNESS_FORMAT:
        raise NewerFormat(path, version, WITNESS_FORMAT)
    return Attestation(log_id, number)


def read_witness(path: Path) -> Attestation | None:
    """The newer readable slot of `path`; None if the file is missing or neither slot is readable.

    Raises NewerFormat, and OSError if the file cannot be read.
    """
    try:
        data = path.read_bytes()
    except FileNotFoundError:
        return None
    return max(_readable(path, data), key=lambda slot: slot.number, default=None)


def _readable(path: Path, data: bytes) -> list[Attestation]:
    slots = [decode_slot(path, data[start : start + SLOT_SIZE]) for start in (0, SLOT_SPACING)]
    return [slot for slot in slots if slot]


def lacks_slot(path: Path) -> bool:
    """Whether a power cut damaged a slot of `path`. Another power cut could damage the other slot
    before the system has written this one again. So both are written again, durably, before the log
    is used. Raises OSError.
    """
    return len(_readable(path, path.read_bytes())) < 2


def create_witness(path: Path, log_id: int, number: int) -> None:
    """Write a new witness, durably, with `number` in both slots. Raises OSError."""
    slot = encode_slot(log_id, number)
    write_whole(path, slot.ljust(SLOT_SPACING, b"\0") + slot)


class WitnessFile(Protocol):
    """The part of the witness that a log store uses. A simulated disk has its own."""

    def write(self, number: int) -> None: ...
    def close(self) -> None: ...


class Witness:
    """An open witness file. The lowest bit of a batch number selects the slot."""

    def __init__(self, path: Path, log_id: int) -> None:
        self._log_id = log_id
        self._fd = os.open(path, os.O_RDWR | os.O_CLOEXEC)

    def write(self, number: int) -> None:
        """Write that batch `number` is synced. Raises OSError."""
        os.pwrite(self._fd, encode_slot(self._log_id, number), SLOT_SPACING * (number & 1))

    def close(self) -> None:
        """Sync and close. So after a clean stop the witness is exact, even after a power cut."""
        if self._fd < 0:
            return
        fd, self._fd = self._fd, -1
        try:
            os.fsync(fd)
        finally:
            os.close(fd)
