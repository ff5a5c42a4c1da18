"""Sets the socket options for connections between nodes."""

import socket

# These settings detect a dead machine after 11 seconds: 5 idle seconds, then 3 probes 2 seconds
# apart. They only serve to free the socket, because Raft notices the failure much earlier.
KEEPALIVE = {"TCP_KEEPIDLE": 5, "TCP_KEEPINTVL": 2, "TCP_KEEPCNT": 3}


def tune(stream: socket.socket, stall_secs: float) -> None:
    """Configures a socket to send small messages without delay, and to detect a dead peer.

    The connection fails if sent data stays unacknowledged for `stall_secs`. Options that the
    operating system lacks are skipped.
    """
    stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    stream.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    options = dict(KEEPALIVE, TCP_USER_TIMEOUT=int(stall_secs * 1000))
    for name, value in options.items():
        option = getattr(socket, name, None)
        if option is not None:
            stream.setsockopt(socket.IPPROTO_TCP, option, value)
