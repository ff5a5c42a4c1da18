"""The random logs that compare versions use everything that a log entry can contain.

If a test fails here, add what it names to `tests/formats/random_commands/`. Otherwise the next
release could change the stored form of that feature, and no test would notice.
"""

from collections import Counter

import pytest

from taskq import commands
from taskq.machine.features import FAMILIES
from taskq.machine.machine import HANDLERS
from taskq.machine.maps.memory import DUE_LARGE, DUE_LARGE_EVICTABLE
from taskq.machine.records import keys
from taskq.machine.settings import Settings
from taskq.messages import flow, schedules
from taskq.messages.terms import Terms
from tests.formats.random_log import make_log

pytestmark = [pytest.mark.lengthy, pytest.mark.timeout(600)]

# The same logs as in tests/integration/storage/test_released_machine.py.
SEEDS = range(20)
ENTRY_COUNT = 700


@pytest.fixture(scope="module")
def scenes():
    return [make_log(seed, ENTRY_COUNT) for seed in SEEDS]


@pytest.fixture(scope="module")
def accepted(scenes):
    """The commands that were not refused, and all records inside them."""
    return [record for scene in scenes for record in records_in(scene.accepted)]


def records_in(value):
    if hasattr(value, "_fields"):
        yield value
    if isinstance(value, list | tuple):
        for item in value:
            yield from records_in(item)


def test_every_command_is_accepted(accepted):
    assert set(HANDLERS) - set(map(type, accepted)) == set()


def test_every_field_gets_another_value_than_its_default(accepted):
    optional = set()
    varied = set()
    for record in accepted:
        for field, default in record._field_defaults.items():
            optional.add((type(record), field))
            if getattr(record, field) != default:
                varied.add((type(record), field))
    assert optional - varied == set()


@pytest.mark.parametrize("carrier", [flow.NewTask, schedules.PutSchedule])
def test_every_task_option_is_used(accepted, carrier):
    used = {term for record in accepted if type(record) is carrier for term in record.terms}
    assert set(Terms._fields) - used == set()


def test_every_setting_is_changed(accepted):
    changes = [record for record in accepted if type(record) is commands.Configure]
    changed = {name for change in changes for name in change.settings}
    assert set(Settings().as_map()) - changed == set()


def test_every_family_of_records_is_written(scenes):
    writes = [write for scene in scenes for _, done in scene.entries for write in done["writes"]]
    written = {key[:1] for _, key, *_ in writes}
    large = {keys.LARGE, DUE_LARGE, DUE_LARGE_EVICTABLE}  # see test_large_budgets.py
    assert FAMILIES - large - written == {keys.MEMBERS}, "only the replication writes the members"


def test_conflicts_and_limits_are_reached(scenes):
    outcomes = sum((scene.outcomes for scene in scenes), Counter())
    wanted = {
        "Enqueue joined",
        "Enqueue ALREADY_EXISTS",
        "Enqueue NOT_FOUND",
        "Enqueue QUEUE_FULL",
        "RedriveDead ALREADY_EXISTS",
        "SetKey QUEUE_FULL",
        "Deliver WRONG_STATE",
    }
    assert wanted - set(outcomes) == set()
