"""Lists the features that plug into the state machine, such as schedules and workflow steps.

Each feature stores its records under its own key *families*. A family is the first byte of a key.
"""

from taskq.machine.catalogue.feature import CATALOGUE
from taskq.machine.flow.feature import FLOW
from taskq.machine.live.feature import Feature
from taskq.machine.maps.feature import MAPS
from taskq.machine.output.feature import OUTPUT
from taskq.machine.records import keys
from taskq.machine.schedules.feature import SCHEDULES
from taskq.machine.steps.feature import STEPS

# The features run in this order at the end of each log entry. STEPS is first because it may end
# tasks. FLOW must see the tasks that the earlier features have submitted or ended. OUTPUT is last
# because it needs all ended tasks, and never submits or ends a task itself.
# A redrive asks them in the same order. CATALOGUE changes the task, so it follows STEPS and FLOW,
# which may refuse.
FEATURES = (STEPS, SCHEDULES, MAPS, FLOW, CATALOGUE, OUTPUT)


def families_of(features: tuple[Feature, ...]) -> frozenset[bytes]:
    """Returns the key families of the core and of the given features.

    Raises ValueError if a family is declared twice, or is not a single byte.
    """
    families = list(keys.FAMILIES)
    for feature in features:
        families.extend(feature.families)
    for family in families:
        if len(family) != 1 or families.count(family) > 1:
            raise ValueError(f"the family {family!r} must be one byte, and be declared once")
    return frozenset(families)


FAMILIES = families_of(FEATURES)
