"""Defines the limits on client connections. Sizes are in bytes, and times are in seconds.

`quota_of` reads some limits from the configuration. The rest are derived or constant.
"""

from dataclasses import dataclass
from typing import Final

from cluster.config.model import Config
from taskq.limits import FRAME_MARGIN, HELLO_SECS, KIB, MIB

# The overhead that is charged for each request, to cover its objects, log entry and answer.
REQUEST_COST = KIB
# Receiving this many bytes of an incomplete frame resets the idle timeout. So a large frame may
# take long over a slow link, but a trickle of bytes does not keep a connection open.
PROGRESS_SIZE = 64 * KIB
# The maximum number of requests that one connection may start in a round.
TAKE_COUNT_MAX = 1024
# A connection's share of a round ends once it has added this many bytes of requests and answers.
# Otherwise one packet that asks for a thousand large results would block the event loop, because
# each MiB takes a millisecond.
ROUND_SIZE_MAX = 2 * MIB
# A request above this size must wait for its turn before it is read (see `uploads.py`).
LARGE_REQUEST_SIZE: Final = MIB + FRAME_MARGIN
# A connection is *unauthenticated* until its first request, Hello, is accepted. Such connections
# have a separate limit, so that they cannot crowd out real clients. At that limit, the node closes
# the oldest of them, which is unlikely to be a real client: real clients send Hello at once.
# `quota_of` chooses the limit between these two values. The listen backlog gets the same size.
UNAUTHENTICATED_COUNT_MAX = 1024
UNAUTHENTICATED_COUNT_MIN = 64
# The file descriptors that the node keeps for itself. They cover:
# - the databases, which are open twice while they are being checked
# - the connections to other members
# - up to 64 unauthenticated connections to the Raft port
# - up to 64 connections of health probes
# - files that are reloaded
OWN_FILE_COUNT = 256
# Unauthenticated connections may briefly use three times their limit in file descriptors: for open
# connections, for new ones from the kernel's backlog, and for evicted ones that are still closing.
_UNAUTHENTICATED_SHARES = 3
# This many client connections are allowed even if the limit of open files is very low.
CONNECTION_COUNT_MIN = 16
# The delay before a wrong API key is refused. Each connection may try only one key.
REFUSAL_SECS = 0.25
# The maximum number of requests that wait for a task, and separately of requests that wait for a
# result. Each uses about 1 KiB.
WAITING_COUNT_MAX = 50_000


@dataclass(frozen=True)
class Quota:
    """The limits on one node's connections. The defaults match the configuration's defaults."""

    connection_count_max: int = 1000
    request_count_max: int = 1024  # unanswered requests per connection
    connection_size_max: int = 64 * MIB  # unanswered requests and unread answers per connection
    node_size_max: int = 256 * MIB  # the same for all connections together
    idle_secs: float = 30.0  # a silent connection is closed after this time
    unauthenticated_count_max: int = UNAUTHENTICATED_COUNT_MAX
    hello_secs: float = HELLO_SECS  # how long a new connection may take to send Hello
    refusal_secs: float = REFUSAL_SECS
    waiting_count_max: int = WAITING_COUNT_MAX

    @property
    def fair_size(self) -> int:
        """The bytes that each connection may use even while the node is over `node_size_max`."""
        return self.node_size_max // self.connection_count_max

    @property
    def upload_size_max(self) -> int:
        """The total size of the large requests that the node may handle at the same time.

        It is only a part of `node_size_max`, because each request is copied several times on its
        way to disk.
        """
        return self.node_size_max // 4

    @property
    def write_high(self) -> int:
        """The size of unread answers at which the node stops reading from a connection.

        It is at most half of `connection_size_max`, so that unread answers below this size cannot
        use up the connection's whole memory limit.
        """
        return min(256 * KIB, self.connection_size_max // 2)


def files_needed(connection_count_max: int) -> int:
    """Returns the lowest limit of open files that allows this number of connections."""
    return (
        OWN_FILE_COUNT + connection_count_max + _UNAUTHENTICATED_SHARES * UNAUTHENTICATED_COUNT_MIN
    )


def quota_of(config: Config, open_files_max: int) -> Quota:
    """Builds the quota from the configuration and the process's limit of open files.

    If that limit is too low, fewer connections are allowed than configured. Clients must not use up
    the file descriptors that the databases need.
    """
    broker = config.broker
    available_files = open_files_max - OWN_FILE_COUNT
    # Set aside one file for each configured client. Unauthenticated connections get the rest,
    # within their minimum and maximum.
    spare = (available_files - broker.max_connections) // _UNAUTHENTICATED_SHARES
    unauthenticated = min(max(spare, UNAUTHENTICATED_COUNT_MIN), UNAUTHENTICATED_COUNT_MAX)
    client_files = available_files - _UNAUTHENTICATED_SHARES * unauthenticated
    possible_connections = max(client_files, CONNECTION_COUNT_MIN)
    return Quota(
        connection_count_max=min(broker.max_connections, possible_connections),
        unauthenticated_count_max=unauthenticated,
        request_count_max=broker.max_requests_in_flight,
        connection_size_max=broker.max_bytes_in_flight,
        # Four connections may be at their limit at once before all have to wait.
        node_size_max=4 * broker.max_bytes_in_flight,
        idle_secs=broker.connection_timeout_secs,
    )
