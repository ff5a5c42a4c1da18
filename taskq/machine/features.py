"""The features of the machine, in the order in which they act."""

from taskq.machine.flow.feature import FLOW
from taskq.machine.maps.feature import MAPS
from taskq.machine.schedules.feature import SCHEDULES

# Flow control is last: it has to hear of the tasks that the others submit or end.
FEATURES = (SCHEDULES, MAPS, FLOW)
