"""Examines a data folder for damage, and plans what `repair.py` would keep and lose.

The folder has two databases: the Raft log, and the state that results from applying the log. A
small file, the witness, records the number of the log's last synced write batch. In this module a
"run" is a range of consecutive readable log entries, written as (first index, last index).

The examination works on temporary copies, and leaves the data unchanged. `taskq repair` shows
`Examination.lines` and asks for confirmation before it repairs.
"""

import enum
from dataclasses import dataclass, field
from pathlib import Path

from cluster.storage.errors import DataDamaged, StorageFailed
from cluster.storage.folder.files import is_missing_or_empty, is_there
from cluster.storage.folder.swap import received_name
from cluster.storage.folder.witness import Attestation, read_witness
from cluster.storage.leveldb.database import Database, find_damage
from cluster.storage.leveldb.manifest import live_logs, read_manifest
from cluster.storage.leveldb.opening import Condition, check_copy, examine_folder
from cluster.storage.leveldb.wal import scan
from cluster.storage.log.log_check import check_log, check_witness
from cluster.storage.log.log_records import Head
from cluster.storage.offline.salvage import newest_readable_head, readable_runs, salvaged_copy
from cluster.storage.state.state_store import read_state_head, read_volumes, verify_state
from cluster.storage.state.volumes.scan import verify_values

_NO_STATE = -1  # the value of `StateReport.index` if no consistent state is available


class LogPlan(enum.Enum):
    """What a repair does with the log."""

    KEEP = "it is intact and is kept"
    KEEP_RUN = "a new log is built from the readable entries"


class StatePlan(enum.Enum):
    """What a repair does with the state."""

    KEEP = "it is intact and is kept"
    CUT = "it is truncated at the damage, and the later entries are applied from the log"
    REBUILD = "it is rebuilt from the log"
    SALVAGE = "every readable record is kept; the state may be inconsistent"


@dataclass(slots=True)
class LogReport:
    """The condition of the log, and the plan for it."""

    damage: DataDamaged | None = None  # None if the log is intact
    runs: list[tuple[int, int]] = field(default_factory=list)  # the readable entries
    last: int = 0  # the last entry that the log is known to have had
    number: int = 0  # the number of the newest readable batch
    head: Head | None = None  # the log's metadata, as stored in that batch
    attestation: Attestation | None = None  # the content of the witness, if it is readable
    plan: LogPlan = LogPlan.KEEP
    keep: tuple[int, int] = (0, 0)  # the run that the plan `KEEP_RUN` keeps, or (0, 0) for none


@dataclass(slots=True)
class StateReport:
    """The condition of the state, and the plan for it."""

    damage: DataDamaged | None = None  # None if the state is intact
    index: int = _NO_STATE  # the last log entry that the usable part of the state includes
    plan: StatePlan = StatePlan.KEEP


@dataclass(slots=True)
class Examination:
    """The reports on the log and the state, and the data that a repair would lose."""

    path: Path
    log: LogReport
    state: StateReport
    # Entries that a repair loses, as ranges of (first, last) index.
    lost: list[tuple[int, int]] = field(default_factory=list)
    # Whether a repair also loses an unknown amount of other data.
    unknown_loss: bool = False

    @property
    def healthy(self) -> bool:
        """Whether nothing is damaged."""
        return self.log.damage is None and self.state.damage is None

    @property
    def lossless(self) -> bool:
        """Whether a repair loses no acknowledged data."""
        return not self.lost and not self.unknown_loss

    def lines(self) -> list[str]:
        """Describes the findings and the plan for the operator."""
        log_plan: str = self.log.plan.value
        if self.log.plan is LogPlan.KEEP_RUN:
            log_plan += f" ({_format_runs([self.log.keep])})"
        state_plan: str = self.state.plan.value
        if self.state.plan is StatePlan.CUT:
            state_plan += f" (up to entry {self.state.index})"
        lines = [
            f"log: {self.log.damage or 'intact'}",
            f"log: readable entries {_format_runs(self.log.runs) or 'none'}",
            f"log: {log_plan}",
            f"state: {self.state.damage or 'intact'}",
            f"state: {state_plan}",
        ]
        if self.lost:
            lines.append(f"permanently lost: entries {_format_runs(self.lost)}")
        if self.unknown_loss:
            lines.append("permanently lost: an unknown amount of unreadable data")
        if self.lossless:
            lines.append("nothing that was acknowledged is lost")
        lines.append("the originals are kept in set-aside/")
        return lines


def _format_runs(runs: list[tuple[int, int]]) -> str:
    """Formats runs as in "1 to 5, 8". The empty run (0, 0) is left out."""
    parts = []
    for first, last in runs:
        if last:
            parts.append(str(first) if first == last else f"{first} to {last}")
    return ", ".join(parts)


def examine_log(directory: Path, witness: Path) -> LogReport:
    """Checks the log, and finds its readable entries.

    Raises NewerFormat, StorageFailed or OSError.
    """
    report = LogReport(attestation=read_witness(witness))

    def verify(database: Database, condition: Condition) -> None:
        report.number, report.head = check_log(database)
        check_witness(database, report.number, report.head, report.attestation)

    try:
        if is_missing_or_empty(directory):
            raise DataDamaged(directory, "the folder is missing or empty")
        check_copy(examine_folder(directory), verify)
    except DataDamaged as damage:
        report.damage = damage
        if damage.offset is None:
            report.damage = find_damage_in(directory, damage)
        report.plan = LogPlan.KEEP_RUN
    else:
        assert report.head is not None  # verify ran
        report.last = report.head.last
        if report.head.last:
            report.runs = [(report.head.first, report.head.last)]
        return report
    if is_missing_or_empty(directory):
        return report
    # The log is damaged. Find out what is still readable.
    with salvaged_copy(directory) as database:
        newest = newest_readable_head(database)
        if newest is not None:
            report.number, report.head = newest
        first_index = report.head.first if report.head else 0
        report.runs = readable_runs(database, first_index)
    if report.head:
        report.last = report.head.last
    for _, last in report.runs:
        report.last = max(report.last, last)
    return report


def find_damage_in(directory: Path, damage: DataDamaged) -> DataDamaged:
    """Looks for the damaged file and offset in LevelDB's tables. Falls back to `damage`."""
    try:
        return find_damage(directory) or damage
    except StorageFailed:  # the tables cannot be read at the moment
        return damage


def examine_state(directory: Path) -> StateReport:
    """Checks the state, but does not choose a plan for it.

    Raises NewerFormat, StorageFailed or OSError.
    """
    report = StateReport()

    def verify(database: Database, condition: Condition) -> None:
        verify_state(database, condition)
        if read_volumes(database):
            verify_values(database)
        _number, _floor, report.index, _terms, _digest = read_state_head(database)

    try:
        if is_missing_or_empty(directory):
            raise DataDamaged(directory, "the folder is missing or empty")
        check_copy(examine_folder(directory), verify)
        damage = find_damage(directory)
        if damage is None:
            return report
        report.damage = damage
        report.index = _NO_STATE
    except DataDamaged as damage:
        report.damage = damage
        report.index = _NO_STATE
        # Truncating at the damage may give an older, consistent state. If so, the call of `verify`
        # sets `report.index` again.
        try:
            check_copy(cut_condition(directory), verify)
            if find_damage(directory) is not None:  # truncating cannot fix a damaged table file
                report.index = _NO_STATE
        except DataDamaged, FileNotFoundError:
            report.index = _NO_STATE
    return report


def cut_condition(directory: Path) -> Condition:
    """Describes a database as if it were truncated at its first unreadable batch.

    Raises DataDamaged if LevelDB's manifest is unreadable. May also raise OSError.
    """
    # `condition.cuts` maps files to their truncated sizes. `bad` is the offset of a file's first
    # unreadable record, and `end` is where its valid records end.
    manifest = read_manifest(directory)
    condition = Condition(directory, manifest, logs=[], cuts={})
    if manifest.bad is not None:
        condition.cuts[manifest.path] = manifest.end
    is_after_damage = False
    next_sequence: int | None = None
    for path in live_logs(directory, manifest):
        scanned = scan(path, next_sequence)
        condition.logs.append(scanned)
        if is_after_damage:
            condition.cuts[path] = 0
        elif scanned.bad is not None:
            condition.cuts[path] = scanned.end
            is_after_damage = True
        next_sequence = scanned.next_sequence or next_sequence
    return condition


def examine_data(path: Path) -> Examination:
    """Examines a data folder, which the caller has locked, and plans its repair.

    Raises NewerFormat, StorageFailed or OSError.
    """
    log = examine_log(path / "log", path / "witness")
    # If a complete snapshot is waiting to replace the state, `repair` will install it first.
    received = received_name(path / "state")
    state = examine_state(received if is_there(received) else path / "state")
    examination = Examination(path, log, state)
    starts_at_one = False
    if log.runs:
        first_readable, _ = log.runs[0]
        starts_at_one = first_readable == 1
    if state.damage is None and not log.last:
        # The log shows no entries, but it must once have reached the state's last entry.
        log.last = state.index
    if state.index != _NO_STATE and not _continues_after(log, state.index):
        if state.damage is None:
            state.damage = DataDamaged(
                path / "state", f"it ends at entry {state.index}, before the log begins"
            )
        state.index = _NO_STATE
    if state.damage is not None:
        if state.index != _NO_STATE:
            state.plan = StatePlan.CUT
        elif starts_at_one:
            state.plan = StatePlan.REBUILD
            state.index = 0
        else:
            state.plan = StatePlan.SALVAGE
            examination.unknown_loss = True
    _choose_run(examination)
    return examination


def _continues_after(log: LogReport, index: int) -> bool:
    """Returns whether the readable log continues a state that ends at `index`, without a gap."""
    if index >= log.last:
        return True  # the state already includes the whole log
    return any(first <= index + 1 <= last for first, last in log.runs)


def _choose_run(examination: Examination) -> None:
    """Chooses the run of a damaged log that continues the state, and records what is lost."""
    log = examination.log
    index = examination.state.index
    if log.plan is LogPlan.KEEP:
        return
    if index == _NO_STATE:
        candidates = log.runs  # there is no state to continue, so the newest run is kept
    else:
        # A run continues the state if it includes the state's last entry, or starts right after it.
        candidates = [(first, last) for first, last in log.runs if first - 1 <= index <= last]
    log.keep = candidates[-1] if candidates else (0, 0)
    _, last_kept = log.keep
    last_surviving = max(last_kept, index)
    if last_surviving < log.last:
        examination.lost.append((last_surviving + 1, log.last))
    if log.attestation is None or log.head is None:
        examination.unknown_loss = True  # there is no way to tell whether batches are missing
    elif log.attestation.number > log.number:
        examination.unknown_loss = True  # synced batches are missing, and their content is unknown
