"""Repairs the files of a folder whose records are not those of the state machine."""

from pathlib import Path

from cluster.storage.offline.examination import StatePlan
from cluster.storage.offline.repair import folder_repair


def repair_files(root: Path) -> list[Path]:
    """Carries out the first plan, whatever it loses. Returns the paths of the originals."""
    with folder_repair(root) as folder:
        plan = folder.examination.state.plan
        if plan is not StatePlan.KEEP:
            folder.open_draft(plan).close()
        return folder.commit()
