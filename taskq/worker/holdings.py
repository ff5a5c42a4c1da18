"""Finds the ports and file locks that the processes of a worker or a web server hold.

To reload an app, `taskq up` starts a second worker while the first is still running. That start can
fail if the first worker holds a port or a lock. It also looks up where its web server listens.

This module reads Linux's /proc, so it finds nothing on other systems.
"""

import contextlib
import os
import re
import socket
import struct
from collections import defaultdict
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import NamedTuple

_PROC = Path("/proc")
_SOCKET_LINK = re.compile(r"socket:\[(\d+)\]")
_EXCLUSIVE_LOCK = re.compile(r"^lock:.* WRITE ", re.MULTILINE)
# A blocked request in /proc/locks, such as `1: -> FLOCK ADVISORY WRITE 4711 08:01:52 0 EOF`.
# Captures the process id and the file's inode.
_LOCK_WAIT = re.compile(r"-> \w+ +\w+ +\w+ +(\d+) \w+:\w+:(\d+) ")
# The columns of /proc/net/tcp and /proc/net/unix that are read here. Those of UDP are as for TCP.
_TCP_ADDRESS_COLUMN = 1
_TCP_STATE_COLUMN = 3
_TCP_INODE_COLUMN = 9
_UNIX_FLAGS_COLUMN = 3
_UNIX_TYPE_COLUMN = 4
_UNIX_INODE_COLUMN = 6
_TCP_LISTENING = "0A"
_UNIX_LISTENING = "00010000"
_UNIX_STREAM = "0001"

# A TCP port, or the name of a Unix socket.
type Address = int | str


class Endpoint(NamedTuple):
    """How to connect to a listening socket."""

    family: socket.AddressFamily
    target: tuple[str, int] | str  # The argument for `socket.connect`.


class Holdings(NamedTuple):
    """The resources that a group of processes holds exclusively."""

    # Whether the processes have a socket that is bound to an address, such as a listening port.
    has_port: bool
    # The paths of the files on which they hold an exclusive lock.
    locked_files: set[str]
    # The TCP and UDP ports on which they listen.
    ports: set[int]


def of_family(pid: int, shared_ports: Collection[int]) -> Holdings:
    """Returns the holdings of a process and of all its descendants, except for `shared_ports`."""
    sockets: set[int] = set()
    locked_files: set[str] = set()
    for process, descriptor, target in _open_files(pid):
        if socket_link := _SOCKET_LINK.fullmatch(target):
            sockets.add(int(socket_link[1]))
            continue
        with contextlib.suppress(OSError):  # the file may have been closed
            if _EXCLUSIVE_LOCK.search((process / "fdinfo" / descriptor).read_text()):
                locked_files.add(target)
    exclusive_sockets = sockets.difference(_harmless_sockets(shared_ports))
    ports = _own_ports(exclusive_sockets)
    return Holdings(bool(exclusive_sockets), locked_files, ports)


def listeners_of_family(pid: int) -> dict[Address, Endpoint]:
    """Returns the TCP and Unix stream sockets on which a process and its descendants listen."""
    owners: dict[int, Path] = {}
    for process, _, target in _open_files(pid):
        if socket_link := _SOCKET_LINK.fullmatch(target):
            owners.setdefault(int(socket_link[1]), process)
    listeners: dict[Address, Endpoint] = {}
    for name, family in (("tcp", socket.AF_INET), ("tcp6", socket.AF_INET6)):
        for row in _table(name):
            if row[_TCP_STATE_COLUMN] == _TCP_LISTENING and int(row[_TCP_INODE_COLUMN]) in owners:
                port = _port_of(row[_TCP_ADDRESS_COLUMN])
                host = _host_of(row[_TCP_ADDRESS_COLUMN], family)
                listeners.setdefault(port, Endpoint(family, (host, port)))
    for row in _table("unix"):
        kind = (row[_UNIX_FLAGS_COLUMN], row[_UNIX_TYPE_COLUMN])
        if kind == (_UNIX_LISTENING, _UNIX_STREAM) and int(row[_UNIX_INODE_COLUMN]) in owners:
            name = " ".join(row[_UNIX_INODE_COLUMN + 1 :])
            owner = owners[int(row[_UNIX_INODE_COLUMN])]
            # An abstract name is shown with "@". A relative path starts in its owner's folder.
            path = "\0" + name[1:] if name.startswith("@") else str(owner / "cwd" / name)
            listeners[name] = Endpoint(socket.AddressFamily["AF_UNIX"], path)
    return listeners


def waits_for_lock(pid: int, paths: Collection[str]) -> bool:
    """Returns whether a process or a descendant is blocked on the lock of one of these files."""
    inodes = set()
    for path in paths:
        with contextlib.suppress(OSError):  # the file may have been deleted
            inodes.add(os.stat(path).st_ino)
    try:
        waits = _LOCK_WAIT.findall((_PROC / "locks").read_text())
    except OSError:
        return False
    waiting_pids = {int(waiter) for waiter, inode in waits if int(inode) in inodes}
    return bool(waiting_pids) and not waiting_pids.isdisjoint(_family(pid))


def _open_files(pid: int) -> Iterator[tuple[Path, str, str]]:
    """Yields the process's folder in /proc, the descriptor and its target, for a whole family."""
    for member in _family(pid):
        process = _PROC / str(member)
        for descriptor in _entries(process / "fd"):
            try:
                target = os.readlink(descriptor)
            except OSError:  # the file may have been closed
                continue
            yield process, descriptor.name, target


def _family(pid: int) -> list[int]:
    """Returns the ids of a process and all its descendants."""
    children: defaultdict[int, list[int]] = defaultdict(list)
    for process in _entries(_PROC):
        if process.name.isdecimal():
            with contextlib.suppress(OSError, IndexError):  # the process may have exited
                # The line has the form `pid (name) state parent_pid ...`.
                after_name = (process / "stat").read_bytes().rpartition(b")")[2]
                parent = int(after_name.split()[1])
                children[parent].append(int(process.name))
    family = [pid]
    for member in family:  # the list grows during the loop
        family += children[member]
    return family


def _harmless_sockets(shared_ports: Collection[int]) -> Iterator[int]:
    """Yields the inodes of the sockets that cannot conflict with a second worker.

    These are TCP connections, shared ports and unnamed Unix sockets. Listing the conflicting
    sockets instead would miss some, because /proc omits sockets that are bound but not listening.
    """
    for row in (*_table("tcp"), *_table("tcp6")):
        port = _port_of(row[_TCP_ADDRESS_COLUMN])
        if row[_TCP_STATE_COLUMN] != _TCP_LISTENING or port in shared_ports:
            yield int(row[_TCP_INODE_COLUMN])
    for row in _table("unix"):
        is_unnamed = len(row) == _UNIX_INODE_COLUMN + 1  # a name would follow the inode
        if is_unnamed:
            yield int(row[_UNIX_INODE_COLUMN])


def _own_ports(sockets: Collection[int]) -> set[int]:
    """Returns the local ports of the TCP and UDP sockets with these inodes."""
    return {
        _port_of(row[_TCP_ADDRESS_COLUMN])
        for name in ("tcp", "tcp6", "udp", "udp6")
        for row in _table(name)
        if int(row[_TCP_INODE_COLUMN]) in sockets
    }


def _port_of(address: str) -> int:
    return int(address.rpartition(":")[2], 16)


def _host_of(address: str, family: socket.AddressFamily) -> str:
    # The table shows a host as 32-bit numbers in the machine's byte order.
    numbers = [int(digits, 16) for digits in re.findall(r"\w{8}", address.partition(":")[0])]
    return socket.inet_ntop(family, struct.pack(f"={len(numbers)}I", *numbers))


def _table(name: str) -> list[list[str]]:
    """Returns the rows of a table in /proc/net, without the headings."""
    try:
        lines = (_PROC / "net" / name).read_text(errors="replace").splitlines()
    except OSError:
        return []
    return [line.split() for line in lines[1:]]


def _entries(folder: Path) -> list[Path]:
    try:
        return list(folder.iterdir())
    except OSError:
        return []
