"""The features of the machine, in the order in which they act."""

from taskq.machine.catalogue.feature import CATALOGUE
from taskq.machine.flow.feature import FLOW
from taskq.machine.live.feature import Feature
from taskq.machine.maps.feature import MAPS
from taskq.machine.output.feature import OUTPUT
from taskq.machine.records import keys
from taskq.machine.schedules.feature import SCHEDULES
from taskq.machine.steps.feature import STEPS

# Steps end tasks at the end of an entry, so they are first. Flow control has to hear of the tasks
# that those before it submit or end. Output submits and ends none, and counts all ends.
FEATURES = (STEPS, SCHEDULES, CATALOGUE, MAPS, FLOW, OUTPUT)


def families_of(features: tuple[Feature, ...]) -> frozenset[bytes]:
    """The families of the core and of these features. Raises ValueError for an invalid one."""
    families = [*keys.FAMILIES, *(family for one in features for family in one.families)]
    for family in families:
        if len(family) != 1 or families.count(family) > 1:
            raise ValueError(f"the family {family!r} must be one byte, and be declared once")
    return frozenset(families)


FAMILIES = families_of(FEATURES)
