"""Lets the real check of LevelDB's tables read the simulated disks.

After an error of LevelDB, a node reads all tables of that database to learn whether they are
damaged. Here each database has one table without content, whose reads fail while its disk's do.
"""

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from chaos.sim.leveldb import TABLE
from chaos.sim.machine import Machine
from cluster.storage.leveldb import database

_MANIFEST = SimpleNamespace(tables={1: 0})  # the size of each table, by its number


class _TablePath(Path):
    """The path of a table that exists only in the simulation."""

    def stat(self, **_: Any) -> os.stat_result:
        return os.stat_result([0] * 10)


@contextmanager
def simulated_tables(machines: Mapping[str, Machine]) -> Iterator[None]:
    """Patches the file operations of that check. A machine's data folder is `/NAME`."""

    def check_table(path: Path) -> None:
        _root, machine_name, *_ = path.parts
        machines[machine_name].disk.read(TABLE)

    with patch.multiple(
        database,
        is_missing=lambda directory: False,
        read_manifest=lambda directory: _MANIFEST,
        table_path=lambda directory, number: _TablePath(directory, f"{number:06}.ldb"),
        check_table=check_table,
    ):
        yield
