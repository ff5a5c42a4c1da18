"""Suggests the tag `order_id:4711` to somebody who knows only 4711.

The index knows whole tags. So the value is tried with the labels (what stands before the colon) of
the newest tasks, and of the newest of each name.
"""

from __future__ import annotations

from taskq.cli.tasks.filters import as_flags
from taskq.cli.terminal.output import note
from taskq.client import Client
from taskq.errors import InvalidRequest

_NEWEST_COUNT = 50
_EACH_COUNT = 5
_NAME_COUNT_MAX = 100
_LABEL_COUNT_MAX = 30


def suggest_tags(client: Client, value: str) -> None:
    """Names the tags with this value that were found. There may be others."""
    try:
        names = client.task_names().names[:_NAME_COUNT_MAX]
    except InvalidRequest:  # below feature level 3 there are no tags
        return
    tasks = list(client.search(limit=_NEWEST_COUNT, args=False))
    for one in names:
        tasks += client.search(name=one.name, limit=_EACH_COUNT, args=False)
    labels = dict.fromkeys(tag.partition(":")[0] for one in tasks for tag in one.tags if ":" in tag)
    for label in list(labels)[:_LABEL_COUNT_MAX]:
        tag = f"{label}:{value}"
        if any(client.search(tag=tag, limit=1, args=False)):
            note(f"There is a tag with this value: taskq search {as_flags(tag=tag)}")
