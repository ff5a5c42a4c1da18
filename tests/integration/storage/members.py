"""Builds a cluster member's data folder with known contents, and opens it as a node would."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from cluster.storage.directory import DataDirectory
from cluster.storage.log.flags import ID_MAX, NON_VOTING_FLAG
from cluster.storage.log.log_records import LogBatch
from cluster.storage.log.log_store import LogStore
from cluster.storage.member_stores import MemberStores
from cluster.storage.state.state_store import StateStore
from tests.integration.storage import damage

ENTRIES = 60
STATE_INDEX = 40
DROPPED = 30  # the first entry of a log that was compacted


@contextmanager
def opened(root: Path, *, listed: bool = True) -> Iterator[MemberStores]:
    with DataDirectory.open(root, "n1") as directory:
        stores = directory.open_member_stores(listed=listed)
        try:
            yield stores
        finally:
            stores.log.close()
            stores.state.close()


def fill_state(state: StateStore, first: int, last: int) -> None:
    for index in range(first, last + 1):
        state.write(
            {b"key-%d" % index: damage.command(index), b"shared": b"%d" % index}, index, (1, 1), 0
        )


def build_member(root: Path, *, cut: bool, listed: bool = True) -> Path:
    """Creates a folder with the entries 1 to 60, and a state at the index 40.

    With `cut`, the log begins at 30. The log and the state are each in one write-ahead file.
    """
    with opened(root, listed=listed) as stores:
        stores.log.write(LogBatch(term=1, vote="n1"))
        damage.write_entries(stores.log, 1, ENTRIES)
        fill_state(stores.state, 1, STATE_INDEX)
        if cut:
            stores.log.write(LogBatch(drop_below=DROPPED))
    return root


def assert_state(state: StateStore, index: int) -> None:
    """Asserts that the state has exactly the contents that it had at `index`."""
    expected = {b"key-%d" % number: damage.command(number) for number in range(1, index + 1)}
    if index:
        expected[b"shared"] = b"%d" % index
    assert state.index == index
    assert list(state.iterate()) == sorted(expected.items())


def flag(log: LogStore) -> int:
    """Returns the id of the log's non-voting flag, or 0 if the member may vote."""
    flag_id = log.flags.get(NON_VOTING_FLAG, 0)
    assert 0 <= flag_id <= ID_MAX
    return flag_id


def kept(root: Path) -> list[str]:
    """Returns the names of the folders that were set aside, without their times."""
    folder = root / "set-aside"
    if not folder.exists():
        return []
    return sorted(path.name.split("-", 1)[1] for path in folder.iterdir())
