"""Opens a cluster member's Raft log and state, and replaces them if they are damaged or missing.

Both databases are checked before anything changes. `member_policy.py` then decides whether to keep,
create or renew each of them. Renewing moves the old database to `set-aside/`.

The steps are ordered so that the next start can continue after a crash. In particular, a lost log
is replaced first. The new log is flagged as non-voting from its first write, so that the node does
not vote in elections until it has caught up.

Call this module through `DataDirectory.open_member_stores`.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from cluster.storage.errors import DataDamaged, StorageFailed
from cluster.storage.folder.files import is_missing_or_empty
from cluster.storage.log.flags import NON_VOTING_FLAG, new_flag_id
from cluster.storage.log.log_store import CheckedLog, LogStore, never_written
from cluster.storage.member_policy import Found, LogFound, StateFound, Step, plan_member
from cluster.storage.state.state_store import CheckedState, StateStore

if TYPE_CHECKING:
    from cluster.storage.directory import DataDirectory


@dataclass(frozen=True, slots=True)
class MemberStores:
    """A member's open log and state."""

    log: LogStore
    state: StateStore
    loss: str  # says what was lost and where the old files are, or is empty if nothing was lost


@dataclass(frozen=True, slots=True)
class _CheckResults:
    """The results of checking the log and the state. None means there was nothing to check."""

    log: CheckedLog | DataDamaged | None
    state: CheckedState | DataDamaged | None

    def found(self) -> Found:
        """Returns the facts that `plan_member` needs."""
        state = StateFound.MISSING
        index = 0
        as_received = False
        if isinstance(self.state, CheckedState):
            state = StateFound.WHOLE
            index = self.state.index
            as_received = self.state.as_received
        elif self.state is not None:
            state = StateFound.DAMAGED
        if not isinstance(self.log, CheckedLog):
            log = LogFound.NEW if self.log is None else LogFound.LOST
            return Found(log, state, index=index, as_received=as_received)
        head = self.log.head
        non_voting = NON_VOTING_FLAG in head.flags
        return Found(LogFound.WHOLE, state, head.first, head.last, non_voting, index, as_received)


def open_members(directory: DataDirectory, *, listed: bool) -> MemberStores:
    """Checks the log and the state, replaces them if necessary, and opens them.

    A cluster keeps a list of the data folders with which it was founded. `listed` is true if this
    folder is on that list. Otherwise, a node with a new log has no vote until it has caught up.
    """
    checks = _check_stores(directory)
    found = checks.found()
    plan = plan_member(found, listed=listed)
    set_aside_paths = []
    if plan.log is not Step.KEEP:
        flags = {NON_VOTING_FLAG: new_flag_id()} if plan.non_voting else {}
        if plan.log is Step.RENEW:
            set_aside_paths += directory.set_log_aside()
            directory.update_identity(directory.identity.with_new_disk_id())
        LogStore.create(directory.log, directory.witness, flags)
    if plan.state is not Step.KEEP:
        if plan.state is Step.RENEW:
            set_aside_paths.append(directory.set_aside(directory.state.name))
        StateStore.create(directory.state)
    # A log or state that is kept was checked a moment ago, and is not checked again.
    kept_log = checks.log if plan.log is Step.KEEP else None
    kept_state = checks.state if plan.state is Step.KEEP else None
    assert not isinstance(kept_log, DataDamaged)
    assert not isinstance(kept_state, DataDamaged)
    log = directory.open_log(kept_log)
    try:
        state = StateStore.open_checked(kept_state or StateStore.check(directory.state))
    except BaseException:
        log.close()
        raise
    loss = "; ".join(_describe_losses(directory, checks, found))
    if loss:
        if set_aside_paths:
            loss += f" (kept: {', '.join(map(str, set_aside_paths))})"
        if plan.log is Step.RENEW:
            loss += "; the node has no vote until it has caught up"
        else:
            loss += "; the state is rebuilt from the log"
    return MemberStores(log, state, loss)


def _check_stores(directory: DataDirectory) -> _CheckResults:
    """Checks the log and the state without changing them. Raises NewerFormat or StorageFailed."""
    log: CheckedLog | DataDamaged | None = None
    state: CheckedState | DataDamaged | None = None
    try:
        if not is_missing_or_empty(directory.state):
            state = _check_state(directory)
        # Skip the check only if the identity and the files agree that there has never been a log.
        log_created = directory.identity.log_created
        if log_created or not never_written(directory.log, directory.witness):
            log = _check_log(directory)
    except OSError as error:
        raise StorageFailed(f"accessing {directory.path} failed: {error}") from error
    return _CheckResults(log, state)


def _check_state(directory: DataDirectory) -> CheckedState | DataDamaged:
    try:
        # Damaged volumes must not cost the node its log, which the other members may need.
        # `Keeper` replaces such a state as soon as they do not.
        return StateStore.check(directory.state, with_volumes=False)
    except DataDamaged as damage:
        return damage


def _check_log(directory: DataDirectory) -> CheckedLog | DataDamaged:
    try:
        return directory.check_log()
    except DataDamaged as damage:
        return damage


def _describe_losses(directory: DataDirectory, checks: _CheckResults, found: Found) -> list[str]:
    """Returns a short description of each loss. The caller joins them into one message.

    A missing state is not reported if the log is empty. In that case the state never existed, or
    its loss was already reported together with the loss of the log.
    """
    losses = []
    if isinstance(checks.log, DataDamaged):
        losses.append(str(checks.log))
    elif checks.log is None and checks.state is not None:
        losses.append(f"the log {directory.log} is missing, but there is a state")
    if isinstance(checks.state, DataDamaged):
        losses.append(str(checks.state))
    elif checks.state is None and found.last:  # `last` is 0 if the log is empty
        losses.append(f"the state {directory.state} is missing")
    if found.lost_end:
        losses.append(
            f"the log {directory.log} ends at entry {found.last}, but the state includes entries"
            f" up to {found.index}"
        )
    # `gap` means that entries are missing between the state's end and the log's start.
    if found.gap and not isinstance(checks.state, DataDamaged):
        losses.append(
            f"the state {directory.state} ends at entry {found.index}, and the log starts at "
            f"{found.first}"
        )
    elif found.gap:
        # In the joined message, "it" is the damaged state, which was described just before.
        losses.append(f"the log starts at {found.first} and cannot rebuild it")
    return losses
