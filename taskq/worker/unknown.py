"""Tasks of a name, or with a key, that this worker's app does not know: given back, and said so.

While a new version is rolled out its tasks meet workers of the old one. The cluster counts such
releases and lets each wait longer than the one before, so that a newer worker gets the task; one
that nobody knows ends as a dead letter (`taskq/machine/rules/release.py`).
"""

from __future__ import annotations

import logging
import uuid

from taskq import sealed
from taskq.commands import Nack
from taskq.functions.encryption import Encrypted, lacked_key, lacks
from taskq.limits import UNKNOWN_DELAY_MS_DEFAULT, UNKNOWN_RELEASES_MAX
from taskq.results import ClaimedTask

_log = logging.getLogger("taskq.worker")

# The delay after the first release of a task, which doubles with each further one.
DELAY_MS = UNKNOWN_DELAY_MS_DEFAULT


def unknown_release(task: ClaimedTask, names: list[str], keys: Encrypted | None = None) -> Nack:
    """Warns of a task that is not among `names`, or whose key is not among `keys`; its release."""
    name = task.name.removesuffix(sealed.NAME_SUFFIX)
    known = ", ".join(names[:20]) + (", ..." if len(names) > 20 else "")
    problem = f"is a {name!r}, which this worker does not know (it knows {known})"
    if key_id := lacked_key(keys, task.payload):
        problem = lacks(keys, key_id)
    _log.warning(
        "Task %s %s. It is released; after %d such releases it becomes a dead letter.",
        *(uuid.UUID(bytes=task.task_id), problem, UNKNOWN_RELEASES_MAX),
    )
    return Nack(task.task_id, task.token, DELAY_MS, True)
