"""A state in which something is missing is taken in by nobody, and no cluster goes on from it."""

from pathlib import Path

import pytest

from cluster.replication.offline.looking import examine
from cluster.replication.offline.recovering import recover
from cluster.replication.offline.restoring import restore
from cluster.replication.snapshots.accounted import AccountedExport, AccountedIncoming
from cluster.storage.errors import DataDamaged, FolderRefused
from cluster.storage.state.incoming_state import IncomingState
from cluster.storage.state.state_store import StateStore
from taskq.backup.file_format import NotWhole
from taskq.machine.records import keys
from tests.integration.backup.backed_up import READY, make, reader_of


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A member's folder with some tasks, of which one has no record any more."""
    file, _ = make(tmp_path)
    restore(reader_of(file), tmp_path / "restored", "node1", member=True)
    assert examine(tmp_path / "restored").trouble == ()
    state = StateStore.open(tmp_path / "restored" / "state")
    state.write({keys.TASK + READY: None}, state.index, state.terms, state.digest)
    state.close()
    return tmp_path / "restored"


def test_it_is_not_recovered_from(folder: Path) -> None:
    (trouble,) = examine(folder).trouble
    assert "is incomplete: the state counts" in trouble
    with pytest.raises(FolderRefused, match="choose another node"):
        recover(folder)


def read_all(export: AccountedExport) -> None:
    while export.read(1 << 20):
        pass


def test_it_does_not_leave_its_node(folder: Path) -> None:
    state = StateStore.open(folder / "state")
    export = AccountedExport(state.export(), state.directory)
    with pytest.raises(DataDamaged, match="inconsistent") as caught:
        read_all(export)
    assert caught.value.path == folder / "state"
    state.close()


def test_it_is_not_taken_from_a_node_that_sends_it(folder: Path, tmp_path: Path) -> None:
    """As nodes of version 0.1.0 do, whose scans end early without a word."""
    state = StateStore.open(folder / "state")
    export = state.export()
    incoming = AccountedIncoming(IncomingState(tmp_path / "new", state.index, state.terms, 0))
    while chunk := export.read(1 << 20):
        incoming.add(chunk)
    with pytest.raises(NotWhole, match="inconsistent"):
        incoming.finish()
    incoming.discard()
    assert not list(tmp_path.glob("new*"))
    state.close()
