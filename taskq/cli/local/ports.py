"""The ports on which the nodes of `taskq up`, `taskq dev` and `taskq demo` listen.

A port comes from `--port`, else from the node's variable in the environment, else it is the usual
one, else any free one. The nodes get hosts, ports, a folder and a log level on their command line,
which would otherwise override the environment without a word.
"""

from __future__ import annotations

import contextlib
import os
import random
import socket
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING

from taskq.cli.command import Failure
from taskq.cli.local.process import LOCAL_HOST
from taskq.cli.terminal.output import note

if TYPE_CHECKING:
    from cluster.config.layer import Given

PORT_DEFAULT = 6379
MONITORING_PORT_DEFAULT = 9091
REST_PORT_DEFAULT = 8080
GRPC_PORT_DEFAULT = 9090
# Systems take the ports for outgoing connections from a higher range, so that a node finds its port
# free when it is restarted.
_PORTS = range(15_000, 32_000)


_PORT_MAX = 65_535
_HOSTS = ("broker.host", "api.host", "monitoring.host")


def choose_port(wanted: int | None, ends: contextlib.ExitStack) -> int:
    """The port for clients; 0 (any free one) if the default is in use. It is reserved until `ends`
    ends."""
    if wanted is None and (ports := _ports_set("broker.port")):
        return ports[0]
    if wanted is not None:
        if wanted and not is_free(wanted):
            raise Failure(
                f"Port {wanted} is in use by another program; choose another one with --port."
            )
        return wanted
    if take([PORT_DEFAULT], ends):
        return PORT_DEFAULT
    note(
        f"Port {PORT_DEFAULT} is in use by another program; using a free port (choose one with"
        " --port)."
    )
    return 0


def choose_ports(wanted: int | None, count: int, ends: contextlib.ExitStack) -> list[int]:
    """The ports of a cluster's nodes: those from `wanted` on, else those of the environment, else
    from the default on, else any free ones. The default ones are reserved until `ends` ends."""
    if wanted is None and (ports := _ports_set("broker.port", count)):
        return ports if ports[0] else free_ports(count)
    if wanted:
        return ports_from(wanted, count)
    usual = range(PORT_DEFAULT, PORT_DEFAULT + count)
    if wanted is None and take(usual, ends):
        return list(usual)
    if wanted is None:
        note(
            f"One of the ports {usual[0]} to {usual[-1]} is in use by another program; using free"
            " ports (choose them with --port)."
        )
    return free_ports(count)


def other_ports(count: int, ends: contextlib.ExitStack) -> tuple[list[int], list[int], list[int]]:
    """Each node's port for metrics, for REST and for gRPC: those of the environment, else the
    default ones, else 0 (any free one). The default ones are reserved until `ends` ends."""

    def choose(path: str, default: int, count: int) -> list[int]:
        usual = list(range(default, default + count))
        return _ports_set(path, count) or (usual if take(usual, ends) else [0] * count)

    return (
        choose("monitoring.prometheus_port", MONITORING_PORT_DEFAULT, count),
        choose("api.rest_port", REST_PORT_DEFAULT, count),
        # The port after the usual one is for metrics, so only the first node has a fixed one.
        choose("api.grpc_port", GRPC_PORT_DEFAULT, 1) + [0] * (count - 1),
    )


def free_ports(count: int, but: set[int] | None = None) -> list[int]:
    """`count` free ports, none of them in `but`."""
    taken = set(but or ())
    found: list[int] = []
    for port in random.sample(_PORTS, len(_PORTS)):
        if port not in taken and is_free(port):
            found.append(port)
        if len(found) >= count:
            return found[:count]
    raise Failure("There are no free ports on this machine.")


def ports_from(first: int, count: int) -> list[int]:
    """`first` and the ports after it. Raises Failure if one is in use."""
    ports = list(range(first, first + count))
    busy = [port for port in ports if port > 65_535 or not is_free(port)]
    if busy:
        raise Failure(
            f"Port {busy[0]} is in use by another program; --port sets the first of {count} ports"
            " (0: any free ports)."
        )
    return ports


def take(ports: Sequence[int], ends: contextlib.ExitStack) -> bool:
    """Reserves these ports, until `ends` or the process ends. Returns false if one is in use, or
    reserved by another `taskq up`. Seconds pass between the check of a port and the moment when a
    node listens there, and another `taskq up` may check it meanwhile."""
    with contextlib.ExitStack() as marks:
        if not all(_mark(port, marks) and is_free(port) for port in ports):
            return False
        ends.push(marks.pop_all())
    return True


def _mark(port: int, marks: contextlib.ExitStack) -> bool:
    """Takes a socket name that only one process can have at a time. Only Linux has names that
    vanish with their process; on other systems this always succeeds."""
    if sys.platform == "linux":
        mark = marks.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM))
        try:
            mark.bind(f"\0taskq-port-{port}")
        except OSError:
            return False
    return True


def is_free(port: int) -> bool:
    """Whether a server could listen on this port of 127.0.0.1."""
    with socket.socket() as probe:
        if sys.platform != "win32":
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((LOCAL_HOST, port))
        except OSError:
            return False
        return True


def _given(path: str) -> Given | None:
    from cluster.config.sources import read_environment

    return read_environment(os.environ).values.get(path)


def _ports_set(path: str, count: int = 1) -> list[int] | None:
    """The port that the environment has for this setting, and those after it; all 0 (any free one)
    if it is 0. None if it has none. Raises Failure if one is invalid or in use."""
    given = _given(path)
    if given is None or not (text := given.value.strip()):
        return None
    if not text.isdecimal() or int(text) + count - 1 > _PORT_MAX:
        raise Failure(
            f"The {given.source} must be a port from 1 to {_PORT_MAX - count + 1}, or 0 for any"
            f" free port, not {text!r}."
        )
    if (first := int(text)) == 0:
        return [0] * count
    ports = list(range(first, first + count))
    for port in ports:
        if not is_free(port):
            raise Failure(f"Port {port} is in use by another program; change the {given.source}.")
    return ports


def note_overridden(data: os.PathLike[str] | None, log_level: str) -> None:
    """Says which variables have no effect, because the nodes get other values."""
    for path in _HOSTS:
        if (given := _given(path)) and given.value != LOCAL_HOST:
            note(f"The {given.source} has no effect: this command listens only on {LOCAL_HOST}.")
    given = _given("persistence.data_dir")
    if given and (data is None or os.path.realpath(given.value) != os.path.realpath(data)):
        note(f"The {given.source} has no effect: choose the folder with --data.")
    given = _given("monitoring.log_level")
    if given and given.value.lower() != log_level:
        note(f"The {given.source} has no effect: the level is {log_level}.")
