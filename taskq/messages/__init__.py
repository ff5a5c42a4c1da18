"""Defines the requests and replies of taskq's features, with one module per feature.

Importing this package adds the requests to the message registry (`taskq/registry.py`). The basic
messages for tasks, queues and nodes are in `taskq/commands.py` and `taskq/results.py`.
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
