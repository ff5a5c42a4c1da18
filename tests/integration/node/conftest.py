"""Provides data folders that real nodes have filled. Each is created once per test module."""

import asyncio
from pathlib import Path

import pytest

from tests.integration.node.filled import Filled, fill

# This limit is so small that the log is compacted while the folder is filled.
COMPACTED = {"persistence.checkpoint_log_bytes": 65_536}


@pytest.fixture(scope="module")
def pristine(tmp_path_factory: pytest.TempPathFactory) -> Filled:
    """Provides a folder whose log reaches back to the first entry."""
    return asyncio.run(fill(tmp_path_factory.mktemp("filled")))


@pytest.fixture(scope="module")
def compacted(tmp_path_factory: pytest.TempPathFactory) -> Filled:
    """Provides a folder whose log is compacted, so the state cannot be rebuilt from it."""
    return asyncio.run(fill(tmp_path_factory.mktemp("compacted"), COMPACTED))


@pytest.fixture
def filled(pristine: Filled, tmp_path: Path) -> Filled:
    """Provides a copy of `pristine` that the test may damage."""
    return pristine.clone(tmp_path)
