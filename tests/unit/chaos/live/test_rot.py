"""Damage at rest hits what it names, and one bit or one end of it."""

import json
import random
from pathlib import Path

import pytest

from chaos.live.rot import CUT, FLIP, IDENTITY, PLACES, Place, damage, flip_throughout, volumes_in
from cluster.storage.folder.witness import SLOT_SIZE, SLOT_SPACING
from cluster.storage.leveldb.database import Database
from cluster.storage.leveldb.wal import WalReader
from cluster.storage.state.volumes.keeper import VolumeLimits
from tests.unit.storage.wal_files import frame_records

RECORDS = [bytes([number]) * 500 for number in range(20)]


@pytest.fixture(scope="module")
def table(tmp_path_factory: pytest.TempPathFactory) -> bytes:
    """What LevelDB writes: a table of several blocks."""
    path = tmp_path_factory.mktemp("database")
    database = Database.open(path, create=True)
    database.write((b"%04d" % number, bytes(100)) for number in range(200))
    database.compact_range(b"0", b"9")
    database.close()
    return max(path.glob("*.ldb")).read_bytes()


@pytest.fixture
def folder(tmp_path: Path, table: bytes) -> Path:
    for part in ("log", "state"):
        (tmp_path / part).mkdir()
        for name in ("000007.log", "MANIFEST-000003"):
            (tmp_path / part / name).write_bytes(frame_records(RECORDS))
        (tmp_path / part / "000005.ldb").write_bytes(table)
        (tmp_path / part / "CURRENT").write_bytes(b"MANIFEST-000003\n")
    (tmp_path / "log" / "000002.entries").write_bytes(RECORDS[1])
    (tmp_path / "state" / "000001.volume").write_bytes(RECORDS[2] * 20)
    slot = b"s" * SLOT_SIZE
    (tmp_path / "witness").write_bytes(slot.ljust(SLOT_SPACING, b"\0") + slot)
    (tmp_path / "node.json").write_bytes(b"{}")
    return tmp_path


def contents(folder: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def flipped(before: bytes, after: bytes) -> tuple[int, int]:
    """Where one byte differs, and in how many bits."""
    assert len(before) == len(after)
    (at,) = (place for place in range(len(before)) if before[place] != after[place])
    return at, (before[at] ^ after[at]).bit_count()


@pytest.mark.parametrize("place", [*PLACES, IDENTITY], ids=lambda place: place.name)
def test_one_bit_of_one_file_of_that_kind(folder: Path, place: Place) -> None:
    before = contents(folder)
    done = damage(folder, place, FLIP, random.Random(1))
    assert done is not None
    after = contents(folder)
    (path,) = (path for path in before if before[path] != after[path])
    assert path in folder.glob(place.pattern)
    at, bits = flipped(before[path], after[path])
    assert bits == 1
    offsets = [record.offset for record in WalReader(before[path]).records()]
    if "a length" in place.name:
        assert any(at - offset in (4, 5) for offset in offsets)
    elif "the end of a write-ahead" in place.name or "the end of the manifest" in place.name:
        assert at >= offsets[-1]
    elif "slot" in place.name:
        assert at % SLOT_SPACING < SLOT_SIZE
    elif "the end of a table" in place.name:
        assert at >= len(before[path]) - 48
    elif "the last block" in place.name:
        assert at > before[path].rfind(bytes(100)) - 4096
    done.mend()
    assert contents(folder) == before


def test_what_came_in_its_place_is_left_alone(folder: Path) -> None:
    done = damage(folder, IDENTITY, FLIP, random.Random(1))
    assert done is not None
    (folder / "new").write_bytes(b"[]")
    (folder / "new").rename(done.path)
    done.mend()
    assert done.path.read_bytes() == b"[]"
    done.path.unlink()
    done.mend()


def test_a_file_with_the_same_inode_and_other_bytes_is_not_mended(folder: Path) -> None:
    done = damage(folder, IDENTITY, FLIP, random.Random(1))
    assert done is not None
    done.path.write_bytes(b"\0\0")
    done.mend()
    assert done.path.read_bytes() == b"\0\0"


def test_every_payload_of_a_volume_gets_a_flipped_bit(folder: Path) -> None:
    [volume] = volumes_in(folder)
    before = volume.read_bytes()
    damages = flip_throughout(volume, random.Random(1))
    after = volume.read_bytes()
    size = VolumeLimits().value_size_min
    for start in range(len(before) - size):
        assert before[start : start + size] != after[start : start + size]
    for done in damages:
        done.mend()
    assert volume.read_bytes() == before


def test_a_cut_file_ends_there(folder: Path) -> None:
    (place,) = (one for one in PLACES if one.name == "log: a value in a write-ahead file")
    before = contents(folder)
    assert damage(folder, place, CUT, random.Random(1))
    path = folder / "log" / "000007.log"
    after = path.read_bytes()
    assert 0 < len(after) < len(before[path])
    assert before[path].startswith(after)


def test_where_there_is_no_such_file_nothing_is_done(tmp_path: Path) -> None:
    for place in PLACES:
        assert damage(tmp_path, place, FLIP, random.Random(1)) is None


def test_a_cut_identity_is_never_valid_json(folder: Path) -> None:
    for seed in range(20):
        (folder / "node.json").write_bytes(b"{}\n")
        done = damage(folder, IDENTITY, CUT, random.Random(seed))
        assert done is not None
        with pytest.raises(json.JSONDecodeError):
            json.loads(done.path.read_bytes())
