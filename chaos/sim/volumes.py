"""Simulates the volumes of a state while a process writes them, and counts what happens to them."""

from collections.abc import Iterable
from functools import partial
from pathlib import Path

from chaos.sim.disk import GONE, TORN, Disk, Fence, Interrupted
from chaos.sim.leveldb import VOLUME, Files
from chaos.sim.side_files import SimSideFiles
from cluster.storage.state.volumes.keeper import VolumeLimits

# Far below the real sizes, so that volumes fill up and are emptied many times in a minute.
LIMITS = VolumeLimits(value_size_min=200, full_size=6_000, tolerated_waste=500)


class SimVolumeFiles(SimSideFiles):
    """The volumes in `files`. The process may die within or after each append."""

    def __init__(self, directory: Path, files: Files, disk: Disk, fence: Fence) -> None:
        before_read = partial(disk.read, VOLUME)
        super().__init__(f"{directory}/{{}}.volume", files.volumes, self._take, before_read)
        self._files = files
        self._disk = disk
        self._fence = fence

    def _take(self, size: int) -> None:
        self._fence.check()
        try:
            self._disk.take(size)
        except OSError:
            self._disk.noticed("volume write failed")
            raise

    def create(self, number: int) -> None:
        super().create(number)
        self._files.deleted_volumes.clear()  # creating a file syncs the folder
        self._disk.noticed("volume begun", str(number))

    def append(self, parts: Iterable[bytes]) -> None:
        data = b"".join(parts)
        disk = self._disk
        is_dying = self._fence.interrupting in (GONE, TORN) or disk.loses_power_in_volume
        is_torn = is_dying and disk.toss()
        super().append([data[: len(data) // 2] if is_torn else data])
        disk.noticed("volume torn" if is_torn else "volume written")
        if not is_dying:
            return
        if not is_torn:
            disk.noticed("crash between volume and batch")
        if disk.loses_power_in_volume:
            disk.loses_power_in_volume = False
            disk.on_power_failure()
            raise Interrupted
        if is_torn:
            raise Interrupted
        # The process dies a little later, in the batch that has the pointers.

    def remove(self, number: int) -> None:
        content = self._files.volumes.get(number)
        super().remove(number)
        self._files.rotten_volumes.discard(number)
        if content is not None:
            self._files.deleted_volumes[number] = content
            self._disk.noticed("volume deleted", str(number))
