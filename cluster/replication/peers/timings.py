"""Limits of connections between nodes: times, bytes and counts. Passed by argument."""

from __future__ import annotations

from dataclasses import dataclass

from taskq.limits import MIB

# A peer that ends just when it receives our proof looks like one with another secret. So does a
# peer that has two secrets and tries the other one first. After this many times in a row it has
# another secret.
DENIALS_MIN = 3


@dataclass(frozen=True, slots=True)
class Timings:
    """Seconds, bytes and counts, each with its reason."""

    # An address without a machine does not answer. By the next dial the name may have a new one.
    dial_secs: float = 1.5
    # The handshake takes two round trips and two HMACs. TLS before it has the same time again.
    handshake_secs: float = 5.0
    # The pause before each further dial is a random time between these, so that nodes do not dial
    # at the same moments. A peer that is back is dialled within 300 ms (A13).
    redial_secs_min: float = 0.05
    redial_secs_max: float = 0.25
    # A connection whose unsent bytes did not move for this long is closed: Raft's repeated messages
    # would only wait after them.
    stall_secs: float = 10.0
    # For this long a stranger at a peer's name is put down to an old answer of the name server.
    # Kubernetes keeps answers for 30 s, and a machine may have a cache in front of that.
    stale_secs: float = 60.0
    # How many bytes may wait for one peer: sixteen batches of entries, or two of the largest
    # frames.
    unsent_size_max: int = 64 * MIB
    # How many unauthenticated connections there may be. With one more the oldest is closed.
    unauthenticated_count_max: int = 64
