"""Short logs that each reach the old rule behind a switch of `taskq/levels.py`.

A log runs one level below its switch. It states only commands: their expected effects come from a
release (`tests/integration/storage/test_released_machine.py`). So a log may use only commands that
exist at its level. Their content may be newer, because refused commands are in the log, too.

Write a log's level as a number. If it followed the switch, it would hide a change of the switch.
"""

from tests.formats.directed_logs import (
    deletions,
    flow,
    maps,
    output,
    schedules,
    signals,
    tasks,
    workflows,
)
from tests.formats.directed_logs.script import Directed

LOGS = [
    log
    for module in (tasks, flow, maps, schedules, workflows, signals, output, deletions)
    for log in vars(module).values()
    if isinstance(log, Directed)
]
