"""Corrupts the files in a node's data folder, by flipping bits or truncating them.

A `Place` selects a kind of file and a location in it, such as a record's length or the file's end.
The node may be running or stopped. The caller supplies the randomness.
"""

import os
import random
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from cluster.storage.errors import DataDamaged
from cluster.storage.folder.witness import SLOT_SIZE, SLOT_SPACING
from cluster.storage.leveldb.table import data_blocks
from cluster.storage.leveldb.wal import HEAD_SIZE, WalReader
from cluster.storage.state.volumes.keeper import VolumeLimits

# The end of a table tells where its blocks are. Bytes.
FOOTER_SIZE = 48
# Into a record's value: behind what LevelDB itself puts there.
INTO_VALUE = HEAD_SIZE + 30
FLIP, CUT = "flip", "cut"
VOLUME_PATTERN = "state/*.volume"

# An offset in a file's content; None where it has no such place.
Where = Callable[[bytes, random.Random], int | None]


@dataclass(frozen=True, slots=True)
class Place:
    """Where to damage: in one of the files that `pattern` matches below a data folder."""

    name: str
    pattern: str
    where: Where


@dataclass(frozen=True, slots=True)
class Damage:
    """What was done to a file of `size` bytes: it was cut at `offset`, or, where `bit` is not
    negative, that bit of the byte there was flipped. `original` is that byte before the damage."""

    path: Path
    inode: int
    size: int
    offset: int
    bit: int
    original: int

    def __str__(self) -> str:
        what = "cut" if self.bit < 0 else f"bit {self.bit} flipped"
        return f"{self.path}: {what} at {self.offset} of {self.size}"

    def mend(self) -> None:
        """Flips the bit back, where nobody has put another file in its place. Damage in a table is
        met only when that block is read, which may be much later. Raises OSError."""
        try:
            if self.bit < 0 or self.path.stat().st_ino != self.inode:
                return
            # A new volume may have both the name and the inode of a deleted one.
            with self.path.open("rb") as file:
                file.seek(self.offset)
                is_flipped = file.read(1) == bytes([self.original ^ 1 << self.bit])
            if is_flipped:
                _flip(self.path, self.offset, self.bit)
        except FileNotFoundError:
            pass  # removed, or set aside


def damage(folder: Path, place: Place, how: str, chance: random.Random) -> Damage | None:
    """Flips a bit, or cuts the file, there; None where there is no such place. A node that runs may
    remove the file just then. Raises OSError."""
    files = sorted(folder.glob(place.pattern))
    chance.shuffle(files)
    for path in files:
        try:
            content = path.read_bytes()
            offset = place.where(content, chance) if content else None
            if offset is None:
                continue
            bit = chance.randrange(8) if how == FLIP else -1
            done = Damage(path, path.stat().st_ino, len(content), offset, bit, content[offset])
            if how == CUT:
                os.truncate(path, offset)
            else:
                _flip(path, offset, bit)
            return done
        except FileNotFoundError:
            continue
    return None


def volumes_in(folder: Path) -> list[Path]:
    """Returns the volumes of a data folder."""
    return sorted(folder.glob(VOLUME_PATTERN))


def flip_throughout(volume: Path, chance: random.Random) -> list[Damage]:
    """Flips bits so close together that each payload in the volume has one. Raises OSError."""
    spacing = VolumeLimits().value_size_min
    damages = []
    with volume.open("r+b", buffering=0) as file:
        stat = os.fstat(file.fileno())
        for offset in range(chance.randrange(spacing), stat.st_size, spacing):
            bit = chance.randrange(8)
            [original] = os.pread(file.fileno(), 1, offset)
            os.pwrite(file.fileno(), bytes([original ^ 1 << bit]), offset)
            damages.append(Damage(volume, stat.st_ino, stat.st_size, offset, bit, original))
    return damages


def _flip(path: Path, offset: int, bit: int) -> None:
    with path.open("r+b") as file:
        file.seek(offset)
        byte = file.read(1)
        file.seek(offset)
        file.write(bytes([byte[0] ^ 1 << bit]))


# --- where ----------------------------------------------------------------------------------------


def _anywhere(content: bytes, chance: random.Random) -> int | None:
    return chance.randrange(len(content))


def _before_final_newline(content: bytes, chance: random.Random) -> int | None:
    """Anywhere in the text of a JSON file, which stays valid without its final newline."""
    return chance.randrange(len(content.rstrip()))


def _footer(content: bytes, chance: random.Random) -> int | None:
    return len(content) - chance.randint(1, min(FOOTER_SIZE, len(content)))


def _offsets(content: bytes) -> list[int]:
    return [record.offset for record in WalReader(content).records()]


def _length(content: bytes, chance: random.Random) -> int | None:
    """One of the two bytes that tell how long a record is."""
    offsets = _offsets(content)
    return chance.choice(offsets) + 4 + chance.randrange(2) if offsets else None


def _value(content: bytes, chance: random.Random) -> int | None:
    offsets = _offsets(content)
    return min(chance.choice(offsets) + INTO_VALUE, len(content) - 1) if offsets else None


def _last(content: bytes, chance: random.Random) -> int | None:
    offsets = _offsets(content)
    return chance.randrange(offsets[-1], len(content)) if offsets else None


def _slot(content: bytes, chance: random.Random) -> int | None:
    start = SLOT_SPACING * chance.randrange(2)
    return start + chance.randrange(SLOT_SIZE) if len(content) >= start + SLOT_SIZE else None


def _last_block(content: bytes, chance: random.Random) -> int | None:
    """In the data block of a table that has the greatest keys: no key is readable behind it."""
    try:
        blocks = data_blocks(Path(), content)
    except DataDamaged:  # another strike was here before
        return None
    return blocks[-1][0] + chance.randrange(blocks[-1][1]) if blocks else None


def _database(part: str) -> tuple[Place, ...]:
    return (
        Place(f"{part}: a length in a write-ahead file", f"{part}/*.log", _length),
        Place(f"{part}: a value in a write-ahead file", f"{part}/*.log", _value),
        Place(f"{part}: the end of a write-ahead file", f"{part}/*.log", _last),
        Place(f"{part}: a table", f"{part}/*.ldb", _anywhere),
        Place(f"{part}: the end of a table", f"{part}/*.ldb", _footer),
        Place(f"{part}: a length in the manifest", f"{part}/MANIFEST-*", _length),
        Place(f"{part}: the end of the manifest", f"{part}/MANIFEST-*", _last),
        Place(f"{part}: CURRENT", f"{part}/CURRENT", _anywhere),
    )


LOG_PLACES = (*_database("log"), Place("log: an entry file", "log/*.entries", _anywhere))
STATE_PLACES = (*_database("state"), Place("state: a volume", VOLUME_PATTERN, _anywhere))
WITNESS = Place("a slot of the witness", "witness", _slot)
# What a snapshot, a backup or a scan could take for the end of the data.
LAST_BLOCK = Place("state: the last block of a table", "state/*.ldb", _last_block)
PLACES = (*LOG_PLACES, *STATE_PLACES, LAST_BLOCK, WITNESS)
# Who the node is. Damaged, it is refused: nobody can tell whose data that is.
IDENTITY = Place("the identity", "node.json", _before_final_newline)
