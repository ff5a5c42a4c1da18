"""Examines a damaged data folder, and decides what `repair` would keep and lose.

Examining changes nothing in the folder, except for copies beside the originals, which are deleted
again. The command line shows `Examination.lines`, and asks before it repairs.
"""

from __future__ import annotations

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
from cluster.storage.state.state_store import read_state_head, verify_state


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
    """The log. Ranges of entries are (first, last) index."""

    damage: DataDamaged | None = None  # None if it is whole
    runs: list[tuple[int, int]] = field(default_factory=list)  # readable entries
    last: int = 0  # the last entry that the log is known to have had
    number: int = 0  # of the newest readable batch
    head: Head | None = None  # of that batch
    attestation: Attestation | None = None
    plan: LogPlan = LogPlan.KEEP
    keep: tuple[int, int] = (0, 0)  # the entries that `KEEP_RUN` keeps


@dataclass(slots=True)
class StateReport:
    """The state."""

    damage: DataDamaged | None = None  # None if it is whole
    # The last entry that it includes, maybe after it was cut. -1: there is no whole state.
    index: int = -1
    plan: StatePlan = StatePlan.KEEP


@dataclass(slots=True)
class Examination:
    """Both reports, and the losses of a repair."""

    path: Path
    log: LogReport
    state: StateReport
    # Entries that a repair loses, as ranges of (first, last) index.
    lost: list[tuple[int, int]] = field(default_factory=list)
    # A repair loses more, and it is not known how much.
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
        """The findings and the plan, in one sentence each."""
        found = [
            f"log: {self.log.damage or 'intact'}",
            "log: readable entries " + (_ranges(self.log.runs) or "none"),
            f"log: {self.log.plan.value}"
            + (f" ({_ranges([self.log.keep])})" if self.log.plan is LogPlan.KEEP_RUN else ""),
            f"state: {self.state.damage or 'intact'}",
            f"state: {self.state.plan.value}"
            + (f" (up to entry {self.state.index})" if self.state.plan is StatePlan.CUT else ""),
        ]
        if self.lost:
            found.append(f"permanently lost: entries {_ranges(self.lost)}")
        if self.unknown_loss:
            found.append("permanently lost: an unknown amount of unreadable data")
        if self.lossless:
            found.append("nothing that was acknowledged is lost")
        found.append("the originals are kept in set-aside/")
        return found


def _ranges(runs: list[tuple[int, int]]) -> str:
    return ", ".join(
        str(first) if first == last else f"{first} to {last}" for first, last in runs if last
    )


def examine_log(directory: Path, witness: Path) -> LogReport:
    """Examine the log. Raises NewerFormat, StorageFailed and OSError."""
    report = LogReport(attestation=read_witness(witness))

    def verify(database: Database, condition: Condition) -> None:
        report.number, report.head = check_log(database)
        check_witness(database, report.number, report.head, report.attestation)

    try:
        if is_missing_or_empty(directory):
            raise DataDamaged(directory, "the folder is missing or empty")
        check_copy(examine_folder(directory), verify)
    except DataDamaged as damage:
        report.damage = damage if damage.offset is not None else find_damage_in(directory, damage)
        report.plan = LogPlan.KEEP_RUN
    else:
        assert report.head is not None  # verify ran
        report.last = report.head.last
        if report.head.last:
            report.runs = [(report.head.first, report.head.last)]
        return report
    if is_missing_or_empty(directory):
        return report
    with salvaged_copy(directory) as database:
        found = newest_readable_head(database)
        if found is not None:
            report.number, report.head = found
        report.runs = readable_runs(database, report.head.first if report.head else 0)
    known = report.head.last if report.head else 0
    report.last = max([known, *(last for _, last in report.runs)])
    return report


def find_damage_in(directory: Path, damage: DataDamaged) -> DataDamaged:
    """The same damage, with a file and an offset if a table shows them."""
    try:
        return find_damage(directory) or damage
    except StorageFailed:  # the tables cannot be read now: the damage is reported without them
        return damage


def examine_state(directory: Path) -> StateReport:
    """Examine the state, without a plan. Raises NewerFormat, StorageFailed and OSError."""
    report = StateReport()

    def verify(database: Database, condition: Condition) -> None:
        verify_state(database, condition)
        report.index = read_state_head(database)[2]

    try:
        if is_missing_or_empty(directory):
            raise DataDamaged(directory, "the folder is missing or empty")
        check_copy(examine_folder(directory), verify)
        damage = find_damage(directory)
        if damage is None:
            return report
        report.damage = damage
        report.index = -1
    except DataDamaged as damage:
        report.damage = damage
        report.index = -1
        try:
            check_copy(cut_condition(directory), verify)
            if find_damage(directory) is not None:
                report.index = -1
        except (DataDamaged, FileNotFoundError):
            report.index = -1  # no whole state can be cut from it
    return report


def cut_condition(directory: Path) -> Condition:
    """The folder without the first unreadable batch and all later ones.

    Raises DataDamaged if its manifest is unreadable, and OSError.
    """
    manifest = read_manifest(directory)
    condition = Condition(directory, manifest, [], {})
    if manifest.bad is not None:
        condition.cuts[manifest.path] = manifest.end
    broken = False
    following: int | None = None
    for path in live_logs(directory, manifest):
        found = scan(path, following)
        condition.logs.append(found)
        if broken or found.bad is not None:
            condition.cuts[path] = 0 if broken else found.end
            broken = True
        following = found.next_sequence or following
    return condition


def examine_data(path: Path) -> Examination:
    """Examine log and state of a locked data folder, and decide what a repair would do. Raises
    NewerFormat, StorageFailed and OSError."""
    log = examine_log(path / "log", path / "witness")
    # A completely received state replaces the present one; `repair` installs it first.
    received = received_name(path / "state")
    state = examine_state(received if is_there(received) else path / "state")
    found = Examination(path, log, state)
    starts_at_one = bool(log.runs) and log.runs[0][0] == 1
    if state.damage is None and not log.last:
        log.last = state.index
    if state.index >= 0 and not _continued(log, state.index):
        if state.damage is None:
            state.damage = DataDamaged(
                path / "state", f"it ends at entry {state.index}, before the log begins"
            )
        state.index = -1
    if state.damage is not None:
        if state.index >= 0:
            state.plan = StatePlan.CUT
        elif starts_at_one:
            state.plan, state.index = StatePlan.REBUILD, 0
        else:
            state.plan, found.unknown_loss = StatePlan.SALVAGE, True
    _choose_run(found)
    return found


def _continued(log: LogReport, index: int) -> bool:
    """Whether no entry is missing between a state at `index` and the readable log."""
    return index >= log.last or any(first <= index + 1 <= last for first, last in log.runs)


def _choose_run(found: Examination) -> None:
    """Chooses the readable entries that are kept: those that continue the state without a gap."""
    log, index = found.log, found.state.index
    if log.plan is LogPlan.KEEP:
        return
    runs = [run for run in log.runs if run[0] <= index + 1 and index <= run[1]]
    if index < 0:  # the state is salvaged: the newest entries matter most
        runs = log.runs[-1:]
    log.keep = runs[-1] if runs else (0, 0)
    end = max(log.keep[1], index)
    if end < log.last:
        found.lost.append((end + 1, log.last))
    attestation = log.attestation.number if log.attestation else 0
    if attestation > log.number or log.attestation is None or log.head is None:
        found.unknown_loss = True  # synced batches are missing, with unknown entries
