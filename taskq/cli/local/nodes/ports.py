"""Chooses the ports for the nodes of `taskq up`, `taskq dev` and `taskq demo`.

The order of preference is: the `--port` option, the node's environment variable, the default port,
and any free port. Port 0 tells a node to pick a free port itself.

The chosen values are passed on the node's command line, which overrides the environment. That is
why this module reads the environment variables itself, and warns about any that have no effect.
"""

import contextlib
import errno
import os
import random
import socket
import sys
from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING

from taskq.cli.command import Failure
from taskq.cli.local.processes.process import LOCAL_HOST
from taskq.cli.terminal.output import note

if TYPE_CHECKING:
    from cluster.config.layer import Given

PORT_DEFAULT = 6379
MONITORING_PORT_DEFAULT = 9091
REST_PORT_DEFAULT = 8080
GRPC_PORT_DEFAULT = 9090
# Free ports are picked from this range, which lies below the ports that operating systems assign
# to outgoing connections. Otherwise a connection could take a node's port while the node restarts.
_PORTS = range(15_000, 32_000)


PORT_MAX = 65_535
_HOST_SETTINGS = ("broker.host", "api.host", "monitoring.host")


def choose_port(wanted: int | None, cleanup: contextlib.ExitStack) -> int:
    """Returns the client port of a single broker. `wanted` is the value of `--port`.

    If the default port is chosen, it stays reserved until `cleanup` is closed. Raises Failure if a
    port that the user chose is in use.
    """
    if wanted is not None:
        if wanted != 0 and not is_free(wanted):
            raise Failure(
                f"Port {wanted} is in use by another program; choose another one with --port."
            )
        return wanted
    ports = _ports_from_environment("broker.port")
    if ports:
        return ports[0]
    return default_port(cleanup)


def default_port(cleanup: contextlib.ExitStack) -> int:
    """Reserves and returns the default client port, or returns 0 if that is in use."""
    if take([PORT_DEFAULT], cleanup):
        return PORT_DEFAULT
    note(
        f"Port {PORT_DEFAULT} is in use by another program; using a free port (choose one with"
        " --port)."
    )
    return 0


def choose_ports(wanted: int | None, count: int, cleanup: contextlib.ExitStack) -> list[int]:
    """Returns the client ports of `count` nodes. `wanted` is the first node's port from `--port`.

    If the default ports are chosen, they stay reserved until `cleanup` is closed. Raises Failure if
    a port that the user chose is in use.
    """
    if wanted == 0:
        return free_ports(count)
    if wanted is not None:
        return ports_from(wanted, count)
    ports = _ports_from_environment("broker.port", count)
    if ports:
        if ports[0] == 0:  # The environment asks for any free ports.
            return free_ports(count)
        return ports
    defaults = range(PORT_DEFAULT, PORT_DEFAULT + count)
    if take(defaults, cleanup):
        return list(defaults)
    note(
        f"One of the ports {defaults[0]} to {defaults[-1]} is in use by another program; using free"
        " ports (choose them with --port)."
    )
    return free_ports(count)


def other_ports(
    count: int, cleanup: contextlib.ExitStack, web_ports: Collection[int] = ()
) -> tuple[list[int], list[int], list[int]]:
    """Returns the metrics ports, the REST ports and the gRPC ports of `count` nodes.

    Any default ports that are chosen stay reserved until `cleanup` is closed. `web_ports` are left
    to the web server of `--web`.
    """

    def choose(setting_path: str, default: int, port_count: int) -> list[int]:
        configured = _ports_from_environment(setting_path, port_count)
        if configured:
            refuse_web_ports(setting_path, configured, web_ports)
            return configured
        defaults = list(range(default, default + port_count))
        if set(defaults).isdisjoint(web_ports) and take(defaults, cleanup):
            return defaults
        return [0] * port_count

    return (
        choose("monitoring.prometheus_port", MONITORING_PORT_DEFAULT, count),
        choose("api.rest_port", REST_PORT_DEFAULT, count),
        # Only the first node gets a fixed gRPC port. The second node would get 9091 by default,
        # which is the first node's metrics port.
        choose("api.grpc_port", GRPC_PORT_DEFAULT, 1) + [0] * (count - 1),
    )


def refuse_web_ports(path: str, ports: Collection[int], web_ports: Collection[int]) -> None:
    """Raises Failure if the user has set the setting `path` to a port of the web server."""
    for port in ports:
        if port in web_ports:
            raise Failure(f"Port {port} is for the web server. Set {path} to another port.")


def free_ports(count: int, but: set[int] | None = None) -> list[int]:
    """Returns `count` random free ports, excluding the ports in `but`."""
    taken = set(but or ())
    found: list[int] = []
    for port in random.sample(_PORTS, len(_PORTS)):
        if port not in taken and is_free(port):
            found.append(port)
        if len(found) >= count:
            return found[:count]
    raise Failure("There are no free ports on this machine.")


def ports_from(first: int, count: int) -> list[int]:
    """Returns `count` consecutive ports, starting at `first`. Raises Failure if any is in use."""
    ports = list(range(first, first + count))
    busy = [port for port in ports if port > PORT_MAX or not is_free(port)]
    if busy:
        raise Failure(
            f"Port {busy[0]} is in use by another program; --port sets the first of {count} ports"
            " (0: any free ports)."
        )
    return ports


def take(ports: Sequence[int], cleanup: contextlib.ExitStack) -> bool:
    """Reserves `ports` until `cleanup` is closed or the process exits.

    Returns False if any port is in use or already reserved. A node needs a few seconds to start
    listening. The reservation prevents another `taskq up` from choosing the same port in that time.
    """
    with contextlib.ExitStack() as locks:
        if not all(_lock_port(port, locks) and is_free(port) for port in ports):
            return False
        cleanup.push(locks.pop_all())  # Keep the locks beyond this `with` block.
    return True


def _lock_port(port: int, locks: contextlib.ExitStack) -> bool:
    """Acquires a machine-wide lock for `port`, and returns whether that succeeded.

    The lock is an abstract Unix socket, which disappears when its process exits. Only Linux has
    such sockets. Without them, the function always returns True.
    """
    if sys.platform == "linux":
        lock = locks.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM))
        try:
            lock.bind(f"\0taskq-port-{port}")
        except OSError as error:
            return error.errno != errno.EADDRINUSE
    return True


def is_free(port: int) -> bool:
    """Returns whether a server could listen on this port of 127.0.0.1."""
    with socket.socket() as probe:
        if sys.platform != "win32":
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((LOCAL_HOST, port))
        except OSError:
            return False
        return True


def _environment_setting(path: str) -> Given | None:
    """Returns the environment's value for a setting such as "broker.port", or None if unset."""
    from cluster.config.sources import read_environment

    return read_environment(os.environ).values.get(path)


def _ports_from_environment(path: str, count: int = 1) -> list[int] | None:
    """Returns `count` consecutive ports, starting at the environment's value for a setting.

    `path` names the setting, such as "broker.port". Returns None if its variable is not set, and a
    list of zeros if the value is 0. Raises Failure if a port is invalid or in use.
    """
    setting = _environment_setting(path)
    if setting is None:
        return None
    text = str(setting.value).strip()
    if not text:
        return None
    highest_first_port = PORT_MAX - count + 1  # All `count` ports must be valid.
    if not text.isdecimal() or int(text) > highest_first_port:
        raise Failure(
            f"The {setting.source} must be a port from 1 to {highest_first_port}, or 0 for any"
            f" free port, not {text!r}."
        )
    first = int(text)
    if first == 0:
        return [0] * count
    ports = list(range(first, first + count))
    for port in ports:
        if not is_free(port):
            raise Failure(f"Port {port} is in use by another program; change the {setting.source}.")
    return ports


def note_overridden(data: os.PathLike[str] | None, log_level: str) -> None:
    """Prints a note for each environment variable that this command overrides."""
    for path in _HOST_SETTINGS:
        setting = _environment_setting(path)
        if setting and setting.value != LOCAL_HOST:
            note(f"The {setting.source} has no effect: this command listens only on {LOCAL_HOST}.")
    setting = _environment_setting("persistence.data_dir")
    if setting:
        is_used = data is not None and os.path.realpath(str(setting.value)) == os.path.realpath(
            data
        )
        if not is_used:
            note(f"The {setting.source} has no effect: choose the folder with --data.")
    setting = _environment_setting("monitoring.log_level")
    if setting and str(setting.value).lower() != log_level:
        note(f"The {setting.source} has no effect: the level is {log_level}.")
