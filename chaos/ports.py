"""Finds free loopback ports for the servers that tests, campaigns and benchmarks start."""

import atexit
import random
import socket
from collections import deque

# Below those that the kernel gives to outgoing connections, and those that `taskq cluster` picks.
PORTS = range(11_000, 15_000)
MARKS_MAX = 100

# A port is unused until its server has started, and while that is down. Meanwhile a UDP socket with
# the same number tells other processes, and this one, that the port is taken.
_marks: deque[socket.socket] = deque()


def free_port() -> int:
    """A port that nobody listens on, and that nobody else has been given lately."""
    for port in random.SystemRandom().sample(PORTS, 200):
        mark = socket.socket(type=socket.SOCK_DGRAM)
        try:
            mark.bind(("127.0.0.1", port))
            with socket.socket() as probe:
                probe.bind(("127.0.0.1", port))
        except OSError:
            mark.close()
            continue
        _marks.append(mark)
        if len(_marks) > MARKS_MAX:
            _marks.popleft().close()
        return port
    raise OSError("no free ports")


def free_ports(count: int) -> list[int]:
    """`count` different ports, as `free_port` finds them."""
    return [free_port() for _ in range(count)]


@atexit.register
def _unmark() -> None:
    while _marks:
        _marks.pop().close()
