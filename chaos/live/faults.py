"""Maps the fault names of `chaos.live.failover` to their implementations and targets."""

from collections.abc import Mapping
from dataclasses import replace

from chaos.live.nemesis import ALL, FOLLOWER, LEADER, MAJORITY, Nemesis
from chaos.live.network_faults import ISOLATION, MUTE, SILENT_PATH
from chaos.live.process_faults import (
    KILL,
    PAUSE,
    ROLLING_RESTART,
    TRANSFER,
    WIPE_RELIED_ON,
)
from chaos.live.reserve_faults import BELOW_RESERVE

# A partition outlasts the time in which waiting calls must resume, so healing it cannot help them.
CUT_SECS = (8.0, 8.0)

FAULTS: Mapping[str, tuple[Nemesis, str]] = {
    "leader-crash": (KILL, LEADER),
    "leader-pause": (PAUSE, LEADER),
    "leader-mute": (replace(MUTE, lasts_secs=CUT_SECS), LEADER),
    "leader-unplugged": (replace(ISOLATION, lasts_secs=CUT_SECS), LEADER),
    "leader-below-its-disk-reserve": (BELOW_RESERVE, LEADER),
    "silent-path-to-the-leader": (replace(SILENT_PATH, lasts_secs=CUT_SECS), LEADER),
    "follower-crash": (KILL, FOLLOWER),
    "follower-pause": (PAUSE, FOLLOWER),
    "majority-crash": (KILL, MAJORITY),
    "all-crash": (KILL, ALL),
    "transfer": (TRANSFER, LEADER),
    "follower-wipe": (WIPE_RELIED_ON, FOLLOWER),
    "rolling-restart": (ROLLING_RESTART, ALL),
}
# Nothing breaks: no request may fail.
PLANNED = frozenset(name for name, (nemesis, _) in FAULTS.items() if nemesis.planned)
