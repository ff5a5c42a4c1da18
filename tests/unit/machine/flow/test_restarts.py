"""A node that was restarted writes the same bytes as one that was not."""

import pytest

from taskq import commands as c
from taskq.machine.records.entry import encode_entry
from taskq.messages.flow import Enqueue, NewTask
from taskq.messages.schedules import PutSchedule, TriggerSchedule
from tests.formats.observed import Observed

WALL_MS = 1_800_000_000_000
DEBOUNCED = {"unique": "k", "debounce_ms": "60000"}


@pytest.mark.parametrize("more", [{"lane": "x"}, {"lane": "x", "lane_concurrency": "1"}])
def test_after_a_schedules_debounce_has_made_the_first_lane(more):
    commands = [
        c.RaiseLevel(4),
        Enqueue([NewTask(b"a" * 16, "q", "n", terms=DEBOUNCED)]),
        PutSchedule("s", "q", "n", every_ms=3_600_000, terms=DEBOUNCED | more),
        TriggerSchedule("s", b"b" * 16),
        c.SubmitTask(b"c" * 16, "q"),
        c.ClaimTask(b"w" * 16, 1, 1, ["q"]),
    ]
    running, restarted = Observed(), Observed()
    for number, command in enumerate(commands):
        restarted.restart()
        entry = encode_entry(number, WALL_MS + number, [command], 4)
        assert running.apply(entry)["writes"] == restarted.apply(entry)["writes"], command
