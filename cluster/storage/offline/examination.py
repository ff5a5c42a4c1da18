"""Examines a data folder for damage, and plans what `repair.py` would keep and lose.

The folder has two databases: the Raft log, and the state that results from applying the log. A
small file, the witness, records the number of the log's last synced write batch. In this module a
"run" is a range of consecutive readable log entries, written as (first index, last index).

The examination leaves the data unchanged. It checks files, and does not understand the state's
records.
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
from cluster.storage.leveldb.opening import Condition, check_content, examine_folder
from cluster.storage.leveldb.wal import scan
from cluster.storage.log.log_check import check_log, check_witness
from cluster.storage.log.log_records import Head
from cluster.storage.offline.salvage import newest_readable_head, readable_runs, salvaged_copy
from cluster.storage.state.state_store import read_state_head, read_volumes, verify_state
from cluster.storage.state.volumes.scan import verify_values

_NO_STATE = -1  # the value of `StateReport.index` if no exact state is available


class LogPlan(enum.Enum):
    """What a repair does with the log."""

    KEEP = "it is intact and is kept"
    KEEP_RUN = "a new log is built from the readable entries"


class StatePlan(enum.Enum):
    """What a repair does with the state."""

    KEEP = "it is intact and is kept"
    CUT = "it is truncated at the damage, and the later entries are applied from the log"
    REBUILD = "it is rebuilt from the log"
    SALVAGE = "a new state is built from the readable records"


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

    @property
    def first(self) -> int:
        """The first entry that the log is known to have had, or 0."""
        return self.head.first if self.head else 0

    def reach(self, index: int) -> int:
        """Returns the last entry that a state at `index` can apply without leaving one out."""
        return max([index, *(last for first, last in self.runs if first <= index + 1)])

    @property
    def may_lack_end(self) -> bool:
        """Whether batches of unknown content may be missing after the readable ones."""
        if self.damage is None:
            return False
        if self.attestation is None or self.head is None:
            return True
        return self.attestation.number > self.number


@dataclass(slots=True)
class StateReport:
    """The condition of the state, and the plan for it."""

    damage: DataDamaged | None = None  # None if the state is intact
    index: int = _NO_STATE  # the last log entry that the usable part of the state includes
    plan: StatePlan = StatePlan.KEEP
    # The plans that give an exact state, with the last entry that this state includes.
    exact: dict[StatePlan, int] = field(default_factory=dict)


@dataclass(slots=True)
class Examination:
    """The reports on the log and the state, and the data that a repair would lose."""

    path: Path
    log: LogReport
    state: StateReport
    # Entries that a repair loses, as ranges of (first, last) index.
    lost: list[tuple[int, int]] = field(default_factory=list)
    # Whether records of the state are lost.
    loses_records: bool = False

    @property
    def healthy(self) -> bool:
        """Whether nothing is damaged."""
        return self.log.damage is None and self.state.damage is None

    @property
    def lossless(self) -> bool:
        """Whether a repair loses no acknowledged data."""
        return not (self.lost or self.loses_records or self.log.may_lack_end)

    def plans(self) -> list[StatePlan]:
        """Returns the plans that are possible for the state, the most promising first."""
        exact = self.state.exact
        by_reach = sorted(exact, key=lambda plan: -self.log.reach(exact[plan]))
        if self.state.damage is None or self.exact_reach() >= self.log.last > 0:
            return [*by_reach, StatePlan.SALVAGE]
        return [StatePlan.SALVAGE, *by_reach]

    def exact_reach(self) -> int:
        """Returns the last entry up to which an exact state can be had, or -1."""
        return max(map(self.log.reach, self.state.exact.values()), default=_NO_STATE)

    def adopt(self, plan: StatePlan, index: int) -> None:
        """Plans for a state that ends at `index`: chooses the log's run, and notes what is lost."""
        log = self.log
        self.state.plan = plan
        self.state.index = index
        # A run continues the state if it includes the state's last entry, or starts right after it.
        continuing = [(first, last) for first, last in log.runs if first - 1 <= index <= last]
        log.keep = continuing[-1] if continuing else (0, 0)
        reach = log.reach(index)
        self.lost = [(reach + 1, log.last)] if reach < log.last else []

    def lines(self) -> list[str]:
        """Describes the findings and the plan for the operator."""
        log_plan: str = self.log.plan.value
        if self.log.plan is LogPlan.KEEP_RUN:
            log_plan += f" ({_format_runs([self.log.keep])})"
        lines = [
            f"log: {self.log.damage or 'intact'}",
            f"log: readable entries {_format_runs(self.log.runs) or 'none'}",
            f"log: {log_plan}",
            f"state: {self.state.damage or 'intact'}",
            f"state: {self.state.plan.value}",
        ]
        if self.lost:
            lines.append(f"permanently lost: entries {_format_runs(self.lost)}")
        if self.log.may_lack_end:
            lines.append("permanently lost: an unknown number of entries at the end of the log")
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
        check_content(examine_folder(directory), verify)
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
    with salvaged_copy(directory) as (database, _):
        newest = newest_readable_head(database)
        if newest is not None:
            report.number, report.head = newest
        report.runs = readable_runs(database, report.first)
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
        check_content(examine_folder(directory), verify)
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
            check_content(cut_condition(directory), verify)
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


def state_in_use(path: Path) -> Path:
    """Returns the state that a node would open: a received snapshot, if there is a complete one."""
    received = received_name(path / "state")
    return received if is_there(received) else path / "state"


def examine_data(path: Path) -> Examination:
    """Examines a data folder, which the caller has locked, and plans its repair.

    Raises NewerFormat, StorageFailed or OSError.
    """
    log = examine_log(path / "log", path / "witness")
    state = examine_state(state_in_use(path))
    if not log.last:
        # The log shows no entries, but it must once have reached the state's last entry.
        log.last = max(state.index, 0)
    if state.damage is None and state.index + 1 < log.first:
        problem = f"it ends at entry {state.index}, before the log begins"
        state.damage = DataDamaged(path / "state", problem)
    if state.index != _NO_STATE:
        state.exact[StatePlan.KEEP if state.damage is None else StatePlan.CUT] = state.index
    if log.reach(0):
        state.exact[StatePlan.REBUILD] = 0
    examination = Examination(path, log, state)
    plan = examination.plans()[0]
    if plan is StatePlan.SALVAGE:
        state.plan = plan  # only the salvage itself shows where this state ends
        examination.loses_records = True
    else:
        examination.adopt(plan, state.exact[plan])
    return examination
