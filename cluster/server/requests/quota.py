"""The limits of connections, each with its reason. Sizes are in bytes, times in seconds.

`quota_of` takes some from the configuration. The others follow from those, or are fixed here.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from cluster.config.model import Config
from taskq.limits import FRAME_MARGIN, HELLO_SECS, KIB, MIB

# A request costs more than its bytes: its objects, its place in the log, its answer.
REQUEST_COST = KIB
# If so many bytes of an incomplete frame arrive within the idle time-out, the connection is alive.
# So a large frame may take long over a slow link, but a trickle of bytes does not keep a
# connection.
PROGRESS_SIZE = 64 * KIB
# Requests of one connection that are started in one round of the loop. Then others have their turn.
TAKE_COUNT_MAX = 1024
# Bytes that one connection may add in one round of the loop; only the last request or answer may go
# beyond. A result of 1 MiB takes a millisecond, and one packet can ask for a thousand results.
ROUND_SIZE_MAX = 2 * MIB
# A request above this size is read only in its turn (`uploads.py`).
LARGE_REQUEST_SIZE: Final = MIB + FRAME_MARGIN
# Unauthenticated connections: their Hello has not been accepted yet. They have places of their own,
# so that they never take those of clients. If all are taken, the oldest is closed, because a client
# sends Hello at once. As many may wait in the kernel, which hands them over in one round.
UNAUTHENTICATED_COUNT_MAX, UNAUTHENTICATED_COUNT_MIN = 1024, 64
# File descriptors that are not for clients: the databases (twice while they are checked), the other
# members, up to 64 unauthenticated connections to the Raft port, up to 64 for probes, and files
# that are read again.
OWN_FILE_COUNT = 256
# Unauthenticated connections may take this many times their limit for a moment: the accepted ones,
# those that the kernel hands over, and the ones that were given up for them and are not closed yet.
_UNAUTHENTICATED_SHARES = 3
# Client connections that are allowed even if the limit of open files is very low.
CONNECTION_COUNT_MIN = 16
# A wrong key is refused after this time, and each connection has one try.
REFUSAL_SECS = 0.25
# Parked claims of the node, and as many queries: about 1 KiB each.
WAITING_COUNT_MAX = 50_000


@dataclass(frozen=True)
class Quota:
    """The limits of one node's connections. The defaults are those of the configuration."""

    connection_count_max: int = 1000
    request_count_max: int = 1024  # unanswered, per connection
    connection_size_max: int = 64 * MIB  # unanswered and unread, per connection
    node_size_max: int = 256 * MIB  # the same over all connections
    idle_secs: float = 30.0
    unauthenticated_count_max: int = UNAUTHENTICATED_COUNT_MAX
    hello_secs: float = HELLO_SECS
    refusal_secs: float = REFUSAL_SECS
    waiting_count_max: int = WAITING_COUNT_MAX

    @property
    def fair_size(self) -> int:
        """Bytes that each connection may hold even if the node as a whole holds too much."""
        return self.node_size_max // self.connection_count_max

    @property
    def upload_size_max(self) -> int:
        """Bytes of large requests that the node reads and carries out at a time. Each is copied
        several times on its way to the disks, so they get only a part of `node_size_max`."""
        return self.node_size_max // 4

    @property
    def write_high(self) -> int:
        """If the peer has so many bytes of answers unread, nothing more is read from it. At most
        half of the connection's size, so that unread answers alone never stop it for good."""
        return min(256 * KIB, self.connection_size_max // 2)


def files_needed(connection_count_max: int) -> int:
    """The lowest limit of open files that allows so many connections."""
    return (
        OWN_FILE_COUNT + connection_count_max + _UNAUTHENTICATED_SHARES * UNAUTHENTICATED_COUNT_MIN
    )


def quota_of(config: Config, open_files_max: int) -> Quota:
    """The quota from the configuration. If the limit of open files is too low for it, there are
    fewer connections: clients must not take the descriptors that the disk needs."""
    broker = config.broker
    room = open_files_max - OWN_FILE_COUNT
    spare = (room - broker.max_connections) // _UNAUTHENTICATED_SHARES
    unauthenticated = min(max(spare, UNAUTHENTICATED_COUNT_MIN), UNAUTHENTICATED_COUNT_MAX)
    return Quota(
        connection_count_max=min(
            broker.max_connections,
            max(room - _UNAUTHENTICATED_SHARES * unauthenticated, CONNECTION_COUNT_MIN),
        ),
        unauthenticated_count_max=unauthenticated,
        request_count_max=broker.max_requests_in_flight,
        connection_size_max=broker.max_bytes_in_flight,
        # Four connections may be at their limit at once before all have to wait.
        node_size_max=4 * broker.max_bytes_in_flight,
        idle_secs=broker.connection_timeout_secs,
    )
