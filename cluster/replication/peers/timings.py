"""Defines the timeouts and limits of connections between nodes."""

from dataclasses import dataclass

from taskq.limits import MIB

# A wrong secret is reported only after this many consecutive authentication failures. A single
# failure can also mean that the peer has just exited, or that the secret is being rotated.
DENIALS_MIN = 3


@dataclass(frozen=True, slots=True)
class Timings:
    """The timeouts and limits that a `PeerNetwork` uses."""

    # The timeout for resolving a name, and for connecting. It is short, because the name may
    # resolve to a better address at the next attempt.
    dial_secs: float = 1.5
    # The timeout for the handshake, which takes two round trips after any TLS handshake.
    handshake_secs: float = 5.0
    # The pause before each redial is a random time between the next two values, so that nodes do
    # not dial at the same moments. The maximum must let a restarted peer be dialled within 300 ms
    # (rule A13 in `cluster/DESIGN.md`).
    redial_secs_min: float = 0.05
    redial_secs_max: float = 0.25
    # A connection is closed if none of its queued bytes could be sent for this long. Raft's retries
    # would be useless on that connection, because they would wait behind the stuck bytes.
    stall_secs: float = 10.0
    # If the wrong node answers at a peer's host name, a stale DNS record is assumed for this long.
    # Kubernetes caches records for 30 s, and a machine may have its own cache as well.
    stale_secs: float = 60.0
    # How many bytes may wait for one peer: sixteen batches of entries, or two of the largest
    # frames.
    unsent_size_max: int = 64 * MIB
    # The limit for unauthenticated connections. Beyond it, the oldest one is closed.
    unauthenticated_count_max: int = 64
