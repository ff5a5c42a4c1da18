"""Prevents forked pool processes from sharing connections that the app opened during its import.

If several processes send requests over one connection, a reply can reach the wrong process. So the
connection pools of Django and SQLAlchemy are emptied before the fork, and connect again at their
next use. All remaining connections are cut in the forked process, as if the server had closed them.

Libraries are looked up in `sys.modules`, because only imported libraries can have connections.
"""

import asyncio
import contextlib
import gc
import os
import socket
import stat
import sys
from collections.abc import Iterator
from typing import Any

from taskq.functions.target import WorkerError
from taskq.worker.preload import files

assert sys.platform != "win32", "imported only where there is a fork"

# The packages that notice a fork or a closed connection, and then connect again.
_RECONNECTING_PACKAGES = {
    "botocore",
    "httpcore",
    "httpcore2",
    "pymongo",
    "redis",
    "taskq",
    "urllib3",
}
_GRPC_DEFAULT_PORT = "443"
# A tuple that starts with a host and a port, or the path of a Unix socket.
_Address = tuple[object, ...] | str | bytes


def close_known() -> None:
    """Closes the connections of Django and SQLAlchemy in the worker. Raises WorkerError.

    Call it before the fork. After the fork, the processes share each connection, so closing it in
    one process would end the server's session for all of them.
    """
    django_settings = getattr(sys.modules.get("django.conf"), "settings", None)
    if django_settings is not None and django_settings.configured:
        _close_django_databases()
        _close_django_caches()
    if "sqlalchemy.engine" in sys.modules:
        _close_sqlalchemy_pools()


def lost_servers() -> list[str]:
    """Returns the addresses of the open connections that a forked process will not replace."""
    servers = _open_connections()
    if not servers:
        return []
    for descriptor in _reconnecting_descriptors():
        servers.pop(descriptor, None)
    grpc_ports = _grpc_ports()
    return sorted(
        {server for server in servers.values() if server.rpartition(":")[2] not in grpc_ports}
    )


def _grpc_ports() -> set[str]:
    """Returns the ports of gRPC's channels, which connect again but do not show their sockets."""
    channel_class = getattr(sys.modules.get("grpc._channel"), "Channel", None)
    if channel_class is None:
        return set()
    ports = set()
    for value in gc.get_objects():
        if type(value) is channel_class:
            port = str(getattr(value, "_target", "")).rpartition(":")[2]
            ports.add(port if port.isdecimal() else _GRPC_DEFAULT_PORT)
    return ports


def _reconnecting_descriptors() -> Iterator[int]:
    """Yields the descriptors of the sockets that objects of `_RECONNECTING_PACKAGES` hold."""
    objects = gc.get_objects()
    classes = {id(type(value)): type(value) for value in objects}  # not every class is hashable
    owner_class_ids = {
        class_id
        for class_id, kind in classes.items()
        if str(getattr(kind, "__module__", "")).partition(".")[0] in _RECONNECTING_PACKAGES
    }
    for owner in objects:
        if id(type(owner)) not in owner_class_ids:
            continue
        for value in _attribute_values(owner):
            if issubclass(type(value), socket.socket):
                yield value.fileno()
            elif issubclass(type(value), asyncio.Transport):
                with contextlib.suppress(AttributeError):  # a closed transport has no socket
                    yield value.get_extra_info("socket").fileno()


def _attribute_values(owner: object) -> list[Any]:
    """Returns the values of an object's attributes, without running any of its code."""
    values = gc.get_referents(owner)
    dictionaries = [value for value in values if type(value) is dict]
    return values + gc.get_referents(*dictionaries)


def _open_connections() -> dict[int, str]:
    """Returns the address of the server for each file descriptor that is connected to one."""
    servers = {}
    for descriptor, status in files.open_descriptors():
        if not stat.S_ISSOCK(status.st_mode):
            continue
        with contextlib.suppress(OSError):  # the socket is listening, or has just been closed
            peer = _peer_of_stream(descriptor)
            # Skip the sockets made by `socketpair()`, which have no address. They connect the app's
            # own processes, and not a server.
            if peer:
                servers[descriptor] = _address_text(peer)
    return servers


def disconnect_inherited() -> None:
    """Disconnects a forked process from all servers. The parent's connections stay open.

    Each descriptor is replaced with a socket whose other end is closed. Simply closing it would be
    unsafe, because its number could be reused while a socket object still refers to it.
    """
    descriptors = _open_connections()
    disconnected, other_end = socket.socketpair()
    other_end.close()
    with disconnected:
        for descriptor in descriptors:
            os.dup2(disconnected.fileno(), descriptor, inheritable=False)


def _peer_of_stream(descriptor: int) -> _Address | None:
    """Returns a stream socket's remote address, or None for other sockets. Raises OSError."""
    was_blocking = os.get_blocking(descriptor)
    with socket.socket(fileno=os.dup(descriptor)) as copy:
        # If the app has called `socket.setdefaulttimeout()`, the line above has made `copy`
        # non-blocking. That affects the original descriptor too, so restore the mode.
        os.set_blocking(copy.fileno(), was_blocking)
        return copy.getpeername() if copy.type == socket.SOCK_STREAM else None


def _address_text(peer: _Address) -> str:
    if isinstance(peer, tuple):
        host, port, *_ = peer
        return f"{host}:{port}"
    return os.fsdecode(peer)


def _close_sqlalchemy_pools() -> None:
    engine_class = sys.modules["sqlalchemy.engine"].Engine
    queue_pool_class = sys.modules["sqlalchemy.pool"].QueuePool
    # SQLAlchemy has no list of its engines, so search all objects. Avoid `isinstance`, which would
    # force lazy objects, such as Django's `SimpleLazyObject`, to load.
    engines = [value for value in gc.get_objects() if issubclass(type(value), engine_class)]
    for engine in engines:
        # Other pool classes may hold an in-memory SQLite database, which closing would destroy.
        if isinstance(engine.pool, queue_pool_class):
            # Async connections cannot be closed without their event loop, so they are only dropped.
            engine.dispose(close=not engine.dialect.is_async)


def _close_django_databases() -> None:
    if "django.db" not in sys.modules:
        return
    connections = sys.modules["django.db"].connections
    for connection in connections.all(initialized_only=True):
        if connection.in_atomic_block:
            raise WorkerError(
                f"preload cannot be used inside a transaction of the database {connection.alias!r}."
            )
    connections.close_all()
    # Check every database, because another thread may have opened its connection pool.
    for alias, settings in connections.settings.items():
        if settings["OPTIONS"].get("pool") and hasattr(connections[alias], "close_pool"):
            connections[alias].close_pool()


def _close_django_caches() -> None:
    if "django.core.cache" not in sys.modules:
        return
    for cache in sys.modules["django.core.cache"].caches.all(initialized_only=True):
        cache.close()
        # Django's backend for Redis keeps its pools open in `close`.
        client = vars(cache).get("_cache")
        for pool in getattr(client, "_pools", {}).values():
            pool.disconnect()
