"""The features of the machine, in the order in which they act."""

from taskq.machine.flow.feature import FLOW
from taskq.machine.maps.feature import MAPS
from taskq.machine.schedules.feature import SCHEDULES
from taskq.machine.steps.feature import STEPS

# Steps end tasks at the end of an entry, so they are first. Flow control is last: it has to hear of
# the tasks that the others submit or end.
FEATURES = (STEPS, SCHEDULES, MAPS, FLOW)
