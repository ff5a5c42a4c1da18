"""Repairs the data folder of a stopped node, for `taskq repair` and `taskq cluster recover`.

The whole repair is prepared and checked on a draft of the state. Only then is the operator asked,
so the report is exact, and a repair that cannot give a state that runs changes nothing.
"""

import errno
import shlex
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path

from cluster.replication.links.build import OWN_BUILD, OtherVersionNeeded, refuse_state
from cluster.replication.offline.mending import mend
from cluster.replication.offline.recovering import ACT as RECOVERY
from cluster.replication.offline.state_check import StateCheck, first_mistake
from cluster.storage.errors import (
    DataDamaged,
    FolderRefused,
    NoIdentity,
    StorageError,
    StorageFailed,
)
from cluster.storage.folder.audit_file import note_act
from cluster.storage.folder.identity import IDENTITY_NAME, read_identity
from cluster.storage.folder.rights import writing_privately
from cluster.storage.folder.skips import read_skips
from cluster.storage.folder.unfinished import marked, put_mark, refuse_unfinished
from cluster.storage.offline.examination import Examination, StatePlan
from cluster.storage.offline.looking import read_pairs
from cluster.storage.offline.repair import FolderRepair, folder_repair
from taskq.machine.live.state import load_level
from taskq.machine.mending.records import Losses
from taskq.machine.records import keys
from taskq.machine.store.task import shown

_BACKUP_REMEDY = "Restore a backup with `taskq backup restore FILE --data-dir NEW_DIR`"


@dataclass
class Report:
    """What a repair has found, and what it does."""

    examination: Examination
    # None unless the state is mended, which makes it differ from that of any other node.
    losses: Losses | None = None
    is_repaired: bool = False
    set_aside: list[Path] = field(default_factory=list)  # where the originals were moved

    @property
    def healthy(self) -> bool:
        """Whether nothing is damaged."""
        return self.examination.healthy

    @property
    def lossless(self) -> bool:
        """Whether the repair loses no acknowledged data."""
        return self.examination.lossless and not (self.losses and self.losses.casualties)

    def tasks(self) -> list[dict[str, str]]:
        """Returns the id, queue, name and fate of each affected task."""
        casualties = self.losses.casualties.values() if self.losses else ()
        return [
            {"id": shown(task_id), "queue": queue, "name": name, "fate": fate}
            for task_id, queue, name, fate in casualties
        ]

    def lines(self) -> list[str]:
        """Describes the findings and the plan for the operator."""
        lines = self.examination.lines()
        if self.losses is not None:
            lines += [f"permanently lost: {note}" for note in self.losses.notes]
        tasks = self.tasks()
        for task in tasks:
            known = [f"{part} {task[part]}" for part in ("queue", "name") if task[part]]
            lines.append(f"{', '.join([f'task {task["id"]}', *known])}: {task['fate']}")
        if tasks:
            lines.append(f"affected tasks: {len(tasks)}; a repair also lists them in audit.log")
        if self.lossless:
            lines.append("nothing that was acknowledged is lost")
        return [*lines, "the originals are kept in set-aside/"]


def repair(path: Path, confirm: Callable[[Report], bool], *, for_recovery: bool = False) -> Report:
    """Prepares the repair of the folder at `path`, and carries it out if `confirm` returns true.

    `confirm` is not called for a healthy folder. The state of a cluster's member is mended only
    `for_recovery`, and no node opens the folder until that recovery is done.

    Raises FolderRefused if no repair gives a node that runs, and the errors of `folder_repair`.
    """
    try:
        _require_identity(path)
        with folder_repair(path) as folder:
            if not (for_recovery and marked(path) == RECOVERY):
                refuse_unfinished(path)
            report = _prepare(folder, may_mend=for_recovery or not folder.identity.founding)
            if not report.healthy and confirm(report):
                with writing_privately(path):
                    _commit(folder, report)
            return report
    except OtherVersionNeeded as error:
        raise FolderRefused(f"{error}. Nothing was changed") from error
    except StorageFailed as error:
        if error.errno != errno.EIO:
            raise
        raise StorageFailed(
            f"{error}. A repair drops no data because of such an error, so try again. If a file"
            " stays unreadable, copy the folder to a sound disk with a tool that skips bad sectors,"
            " such as ddrescue, and repair the copy"
        ) from error


def _require_identity(path: Path) -> None:
    """Names the remedies for a lost identity. Only the operator knows what kind of node it was."""
    try:
        if read_identity(path / IDENTITY_NAME) is not None or not (path / "log").exists():
            return
        problem = f"{path} has no {IDENTITY_NAME}"
    except DataDamaged as damage:
        problem = str(damage)
    except OSError as error:
        raise StorageFailed(f"reading {path / IDENTITY_NAME} failed: {error}") from error
    raise NoIdentity(
        f"{problem}. Nothing was changed. For a single broker, start it once with an empty data"
        f" folder, stop it, copy that folder's {IDENTITY_NAME} here, and repair again. Start a"
        " member of a cluster with an empty folder instead: the others send it their data"
    )


def _prepare(folder: FolderRepair, *, may_mend: bool) -> Report:
    """Tries the possible plans in turn, and returns the report of the first that works."""
    examination = folder.examination
    skips = read_skips(folder.path)
    if examination.state.damage is None:
        _check_state_in_place(folder)
    if examination.state.damage is None and (examination.lossless or not may_mend):
        return Report(examination)
    problems = []
    for plan in examination.plans():
        with closing(folder.open_draft(plan)) as draft:
            level, _ = load_level(draft.get(keys.LEVEL))
            refuse_state(OWN_BUILD, level)
            if plan is StatePlan.SALVAGE and draft.index <= examination.exact_reach():
                continue  # an exact state gets at least as far
            is_whole = not examination.loses_records and not first_mistake(draft.iterate())
            continues = draft.index + 1 >= examination.log.first
            if is_whole and continues and (examination.lossless or not may_mend):
                return Report(examination)
            if not may_mend:
                continue
            try:
                return Report(examination, mend(folder, draft, skips))
            except StorageError, OtherVersionNeeded, OSError:
                raise
            except Exception as error:  # noqa: BLE001  # unusable records can cause any error
                problems.append(f"{type(error).__name__}: {error}")
    raise FolderRefused(_refusal(folder, problems))


def _check_state_in_place(folder: FolderRepair) -> None:
    """Notes as damage if intact files lack records, as they may after an older version's repair."""
    check = StateCheck()

    def take(key: bytes, value: bytes) -> None:
        check.take(key, value)
        if key == keys.LEVEL:
            level, _ = load_level(value)
            refuse_state(OWN_BUILD, level)

    read_pairs(folder.path, take)
    mistake = check.mistake()
    if mistake:
        state = folder.examination.state
        state.damage = DataDamaged(folder.path / "state", f"it is incomplete: {mistake}")
        del state.exact[StatePlan.KEEP]


def _refusal(folder: FolderRepair, problems: list[str]) -> str:
    examination = folder.examination
    damage = examination.state.damage or examination.log.damage
    if problems:
        return (
            f"{damage}. What is readable does not give a state that runs ({problems[0]})."
            f" Nothing was changed. {_BACKUP_REMEDY}"
        )
    return (
        f"{damage}. Nothing was changed, because a repaired state would differ from those of the"
        " other members. Start the node, and they send it a copy. If no other member has the data,"
        f" run `{_recover_command(folder.path)}`, which saves what is readable"
    )


def _recover_command(path: Path) -> str:
    return f"taskq cluster recover --accept-loss --data-dir {shlex.quote(str(path))}"


def _commit(folder: FolderRepair, report: Report) -> None:
    path = folder.path
    # The report comes first, so that a crash cannot hide a loss.
    notes = report.losses.notes if report.losses else []
    note_act(path, "repair", findings=report.examination.lines(), lost=notes, tasks=report.tasks())
    if report.losses is not None and folder.identity.founding:
        put_mark(path, RECOVERY, f"run `{_recover_command(path)}` again")
    report.set_aside = folder.commit()
    report.is_repaired = True
