"""The features of the machine, in the order in which they act."""

from taskq.machine.flow.feature import FLOW
from taskq.machine.maps.feature import MAPS
from taskq.machine.output.feature import OUTPUT
from taskq.machine.schedules.feature import SCHEDULES
from taskq.machine.steps.feature import STEPS

# Steps end tasks at the end of an entry, so they are first. Flow control has to hear of the tasks
# that those before it submit or end. Output submits and ends none, and counts all ends.
FEATURES = (STEPS, SCHEDULES, MAPS, FLOW, OUTPUT)
