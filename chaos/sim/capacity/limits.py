"""The settings of this workload's nodes. They are small, so that a minute of load reaches them."""

from dataclasses import replace

from chaos.sim.process import SETTINGS
from taskq.machine.settings import UNLIMITED

DEPTH_MAX = 12
DEAD_RETENTION_MS = 30_000
# As by default, dead letters have no size limit. Low disks press the bytes below their ceiling.
SMALL_SETTINGS = replace(
    SETTINGS,
    queue_depth_threshold=DEPTH_MAX,
    queue_bytes_threshold=80_000,
    dead_size_max=UNLIMITED,
    dead_retention_ms=DEAD_RETENTION_MS,
)
