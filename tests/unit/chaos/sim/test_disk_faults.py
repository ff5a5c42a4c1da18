"""The simulated disk can be exchanged, fall below the reserve, and fail to read for a while."""

import errno
import random
from pathlib import Path

import pytest

from chaos.sim.directory import view_of
from chaos.sim.disk import RESERVE_BYTES, Disk
from chaos.sim.leveldb import VOLUME, Files
from chaos.sim.world import World
from cluster.replication.disk_space import DiskSpace


def test_exchanged_disks_keep_their_contents() -> None:
    disk = Disk(World(0), "n1")
    old_log = Files()
    disk.folders["log"] = old_log

    disk.detach()
    assert disk.folders == {}
    new_log = Files()
    disk.folders["log"] = new_log

    disk.reattach(random.Random(0))
    assert disk.folders["log"] is old_log

    disk.reattach(random.Random(0))
    assert disk.folders["log"] is new_log


def test_a_low_disk_takes_writes_while_the_node_refuses_growth() -> None:
    world = World(0)
    disk = Disk(world, "n1")
    space = DiskSpace(disk.free_bytes, RESERVE_BYTES)
    disk.low_until = 5.0

    disk.take(RESERVE_BYTES)
    space.look()
    assert space.is_full()

    world.run_until(5.0)
    space.look()
    assert not space.is_full()


def test_read_errors_affect_only_their_kind_of_file_and_then_pass() -> None:
    world = World(0)
    disk = Disk(world, "n1")
    files = Files()
    files.volumes[1] = bytearray(b"payload")
    files.side_files[1] = bytearray(b"entry")
    database = view_of(files, Path("/n1/state"), disk.read)
    disk.fail_reads([VOLUME], chance=1.0, secs=3.0)

    with pytest.raises(OSError, match="Input/output") as raised:
        database.volume_files.read(1, 0, 7)
    assert raised.value.errno == errno.EIO
    assert database.side_files.read(1, 0, 5) == b"entry"

    world.run_until(3.0)
    assert database.volume_files.read(1, 0, 7) == b"payload"
