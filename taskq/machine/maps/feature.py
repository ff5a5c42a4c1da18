"""What this folder adds to the machine."""

from taskq.machine.feature import Feature

MAPS = Feature({}, {}, {})
