"""Provides an address at which connection attempts hang, without being accepted or refused."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def black_hole(host: str, port: int) -> Iterator[None]:
    """Listens on the port and fills its backlog, so that the system drops further connections."""
    with socket.create_server((host, port), backlog=0):
        fillers = [socket.socket() for _ in range(3)]
        try:
            for filler in fillers:
                filler.setblocking(False)
                filler.connect_ex((host, port))
            yield
        finally:
            for filler in fillers:
                filler.close()
