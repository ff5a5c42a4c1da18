"""The messages of features: commands, replies and what their fields mean, one module a feature.

Those of tasks, queues and nodes are in `commands.py` and `results.py`. All are in one registry.
"""

from taskq.messages import flow, maps, schedules

# For the protocol page: `Shape.field`, or a field of that name anywhere -> what it holds.
MEANINGS = flow.MEANINGS | maps.MEANINGS | schedules.MEANINGS
