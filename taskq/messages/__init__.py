"""The messages of features: commands and their replies, one module a feature.

Those of tasks, queues and nodes are in `commands.py` and `results.py`. All are in one registry.
"""

from taskq.messages import (
    actions,
    catalogue,
    flow,
    mailbox,
    maps,
    needed,
    output,
    schedules,
    search,
    steps,
)

__all__ = [
    "actions",
    "catalogue",
    "flow",
    "mailbox",
    "maps",
    "needed",
    "output",
    "schedules",
    "search",
    "steps",
]
