"""Recovers from the permanent loss of a majority, for `taskq cluster recover`.

One surviving node becomes the only member of a new cluster. It keeps all entries in its log, even
uncommitted ones, so it loses none of its own data. Entries that only the lost nodes had are gone,
and there is no way to tell which ones they were.
"""

import shlex
import shutil
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from cluster.replication.links.build import OtherVersionNeeded
from cluster.replication.offline.alone import entries_alone, identity_alone, stand_ins
from cluster.replication.offline.at_most_once import (
    ConfirmRaise,
    DueTasks,
    DueTaskSearch,
    refuse_raise,
)
from cluster.replication.offline.looking import Findings, examine
from cluster.replication.offline.mending import apply_entries
from cluster.storage.errors import FolderRefused, StorageFailed
from cluster.storage.folder.audit_file import note_act
from cluster.storage.folder.files import (
    SET_ASIDE,
    free_name,
    make_directory,
    sync_directory,
    sync_tree,
)
from cluster.storage.folder.identity import IDENTITY_NAME, write_identity
from cluster.storage.folder.rights import writing_privately
from cluster.storage.folder.skips import read_skips
from cluster.storage.folder.swap import put_received
from cluster.storage.folder.unfinished import marked, put_mark, remove_mark
from cluster.storage.folder.unsynced import UnsyncedMark
from cluster.storage.log.log_records import Entry
from cluster.storage.offline.examination import StatePlan
from cluster.storage.offline.log_end import end_log
from cluster.storage.offline.repair import FolderRepair, folder_repair
from cluster.storage.state.state_store import StateStore
from taskq.machine.account import Account
from taskq.machine.catalogue.memory import DEFINITION
from taskq.machine.records import keys

# A marker file with this text stays in the folder until the recovery has finished.
ACT = "the recovery"
# The metadata files that are backed up before the recovery changes them.
_METADATA_FILES = (IDENTITY_NAME, "witness")
# The records that `DueTaskSearch` needs, in the order of their keys. Payloads are left out.
_SEARCHED_PREFIXES = sorted((DEFINITION, keys.CLAIM, keys.CLOCKS, keys.LEVEL, keys.TASK, keys.PAGE))


@dataclass(frozen=True)
class Recovered:
    """The result of a recovery."""

    before: Findings  # the folder's contents before the recovery
    cluster_id: str  # the id of the new cluster
    kept: Path  # the folder with the backups of the metadata files
    due_tasks: DueTasks  # the tasks that become dead letters instead of running again


def obstacles(findings: Findings) -> Iterator[str]:
    """Yields a sentence for each reason why this folder cannot be used for a recovery."""
    if not findings.member:
        yield (
            f"{findings.node_id} is a single broker: it needs no other nodes and can be started"
            f" as it is (use `taskq repair {_shell_quoted(findings.path)}` for damaged data)"
        )
    elif not findings.cluster_id:
        yield f"{findings.node_id} does not belong to a cluster yet: it has no data"
    for problem in findings.trouble:
        yield (
            f"{problem}; run `taskq repair {_shell_quoted(findings.path)}` first, or choose"
            " another node"
        )
    # An interrupted recovery may be repeated, but any other unfinished operation is an obstacle.
    if marked(findings.path) not in ("", ACT):
        yield f"{marked(findings.path)} of {findings.path} was interrupted"


def recover(path: Path, confirm_raise: ConfirmRaise = refuse_raise) -> Recovered:
    """Makes the node of this folder the only member of a new cluster.

    If this is interrupted, nodes refuse to open the folder until the recovery is run again.
    `confirm_raise` is called before any change, if the feature level must be raised.

    Raises `FolderRefused` if there are `obstacles` or the raise is not confirmed, and
    `StorageFailed` if a write fails. The errors of `examine` are passed on.
    """
    before = examine(path)
    problems = list(obstacles(before))
    if problems:
        raise FolderRefused("; ".join(problems))
    with folder_repair(path) as folder:  # This locks the folder.
        due_tasks = _find_due_tasks(folder)
        due_tasks.require_consent(confirm_raise)
        try:
            with writing_privately(path):
                return _recover(before, due_tasks)
        except OSError as error:
            raise StorageFailed(f"recovering {path} failed: {error}") from error


def _find_due_tasks(folder: FolderRepair) -> DueTasks:
    """Searches the state that the node will have once it has applied its log.

    The log is applied to a draft, so the folder's own state stays unchanged.
    """
    search = DueTaskSearch()
    account = Account(search.take_task)
    with closing(folder.open_draft(StatePlan.KEEP)) as draft:
        try:
            apply_entries(draft, _entries_after(folder, draft), read_skips(folder.path))
        except OtherVersionNeeded as error:
            raise FolderRefused(f"{error}. Nothing was changed") from error
        for prefix in _SEARCHED_PREFIXES:
            for key, record in draft.iterate(prefix):
                search.take_record(key, record)
                account.take(key, record)
    return search.result(account.level, (account.elapsed_ms, account.wall_ms))


def _entries_after(folder: FolderRepair, state: StateStore) -> Iterator[Entry]:
    """Yields the log's entries after a state, unless `end_log` will discard them."""
    state_index = state.index
    _, state_term = state.terms
    # The log must have the state's last entry, or begin right after it. All logs share entry 1.
    is_continued = state_index <= 1
    for entry in folder.entries_after(max(state_index - 1, 0)):
        index, term, _ = entry
        if index == state_index and not is_continued and term != state_term:
            return
        if index > state_index + 1 and not is_continued:
            return
        is_continued = True
        if index > state_index:
            yield entry


def _recover(before: Findings, due_tasks: DueTasks) -> Recovered:
    """Rewrites the folder. The caller must hold the folder's lock."""
    path = before.path
    kept = _back_up_metadata(path)
    put_mark(
        path,
        ACT,
        f"run `taskq cluster recover --accept-loss --data-dir {_shell_quoted(path)}` again",
    )
    # Complete the installation of a snapshot, if that was interrupted.
    put_received(path / "state")
    identity = identity_alone(before.node_id, member=True).with_log()
    address = before.members.get(before.node_id, "")

    def new_entries(last: tuple[int, int]) -> list[Entry]:
        entries = entries_alone(before.node_id, address, last, before.stamps)
        return entries + due_tasks.entries_after(entries[-1], before.stamps)

    end_log(path, new_entries, stand_ins)
    write_identity(path / IDENTITY_NAME, identity)
    # A crash may have left this marker file. If it stayed, the node would assume at its next start
    # that entries may be missing from the end of its log.
    UnsyncedMark(path).remove()
    # Record the recovery in the folder's audit file.
    note_act(
        path,
        "recover",
        node=before.node_id,
        cluster_before=before.cluster_id,
        cluster=identity.cluster_id,
        last_index=before.last_index,
        last_term=before.last_term,
        commit_index=before.commit_index,
        members_before=sorted(before.members),
        kept=str(kept),
        dead_letters=len(due_tasks.ids),
    )
    remove_mark(path)
    return Recovered(before, identity.cluster_id, kept, due_tasks)


def _shell_quoted(path: Path) -> str:
    return shlex.quote(str(path))


def _back_up_metadata(path: Path) -> Path:
    """Copies the metadata files into a new subfolder, and returns its path."""
    folder = path / SET_ASIDE
    make_directory(folder)
    kept = free_name(folder, "before-recovery")
    kept.mkdir()
    for name in _METADATA_FILES:
        if (path / name).exists():
            shutil.copy2(path / name, kept / name)
    sync_tree(kept)
    sync_directory(folder)
    return kept
