"""Simulates a crash between any two durable operations on files and databases.

Code that runs after the simulated crash, such as a `finally` block, can no longer change the disk.
"""

import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from cluster.storage.leveldb.database import Database
from cluster.storage.leveldb.side_files import DiskSideFiles


class Died(BaseException):
    """The simulated crash of the process."""


class Steps:
    """Records the `names` of durable steps, and dies before the step with the index `limit`."""

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.died = False
        self.names: list[str] = []

    def step(self, name: str) -> None:
        if len(self.names) == self.limit:
            self.died = True
        if self.died:
            raise Died(name)
        self.names.append(name)


def _stepping(steps: Steps, name: str, real: Callable[..., Any]) -> Callable[..., Any]:
    def call(*args: Any, **keywords: Any) -> Any:
        steps.step(name)
        return real(*args, **keywords)

    return call


def _removing(steps: Steps) -> Callable[..., None]:
    """Returns an `rmtree` with two steps, so that a crash can leave a partly deleted folder."""
    real = shutil.rmtree

    def call(path: Path) -> None:
        steps.step(f"begin to remove {Path(path).name}")
        for file in sorted(Path(path).iterdir())[:1]:
            file.unlink()
        steps.step(f"remove {Path(path).name}")
        real(path)

    return call


@contextmanager
def dying(limit: int) -> Iterator[Steps]:
    """Simulates a crash before the block's durable step `limit`, and swallows the exception."""
    steps = Steps(limit)
    with pytest.MonkeyPatch.context() as patch:
        for module, name in ((os, "rename"), (os, "replace"), (os, "truncate"), (os, "link")):
            patch.setattr(module, name, _stepping(steps, name, getattr(module, name)))
        for method in ("write", "open"):
            patch.setattr(Database, method, _stepping(steps, method, getattr(Database, method)))
        for method in ("create", "append", "remove"):
            real = getattr(DiskSideFiles, method)
            patch.setattr(DiskSideFiles, method, _stepping(steps, method, real))
        patch.setattr(shutil, "rmtree", _removing(steps))
        try:
            yield steps
        except Died:
            assert steps.died


@contextmanager
def _ending_merges() -> Iterator[None]:
    """Closes the LevelDB handles that the block leaves open.

    Their threads would go on merging tables, which those of a dead process cannot do.
    """
    handles = []
    real_init = Database.__init__

    def init(database: Database, handle: Any, *args: Any, **keywords: Any) -> None:
        if handle is not None:  # a `ClosedDatabase` has none
            handles.append(handle)
        real_init(database, handle, *args, **keywords)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Database, "__init__", init)
        yield
    for handle in handles:
        handle.close()


def crash_everywhere(
    root: Path, scratch: Path, run: Callable[[Path], None], check: Callable[[Path], None]
) -> list[str]:
    """Crashes `run` before each of its steps in turn, and calls `check` on what is left.

    Each run gets a copy of `root`. The last run does not crash, and is checked too. Returns the
    names of its steps.
    """
    limit = 0
    while True:
        copy = shutil.copytree(root, scratch / f"run-{limit}")
        with _ending_merges(), dying(limit) as steps:
            run(copy)
        # Check another copy, because this process may still hold the crashed run's lock.
        left = shutil.copytree(copy, scratch / f"left-{limit}")
        try:
            check(left)
        except BaseException as error:
            error.add_note(f"died before step {limit}, after {steps.names[-3:]}")
            raise
        shutil.rmtree(copy)
        shutil.rmtree(left)
        if not steps.died:
            return steps.names
        limit += 1
