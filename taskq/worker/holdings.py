"""Finds the ports and file locks that a worker's processes hold.

To reload an app, `taskq up` starts a second worker while the first is still running. That start can
fail if the first worker holds a port or a lock.

This module reads Linux's /proc, so it finds nothing on other systems.
"""

import contextlib
import os
import re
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
_UNIX_INODE_COLUMN = 6
_TCP_LISTENING = "0A"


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
    for member in _family(pid):
        for descriptor in _entries(_PROC / str(member) / "fd"):
            with contextlib.suppress(OSError):  # the file may have been closed
                target = os.readlink(descriptor)
                details = descriptor.parent.with_name("fdinfo") / descriptor.name
                socket_link = _SOCKET_LINK.fullmatch(target)
                if socket_link:
                    sockets.add(int(socket_link[1]))
                elif _EXCLUSIVE_LOCK.search(details.read_text()):
                    locked_files.add(target)
    exclusive_sockets = sockets.difference(_harmless_sockets(shared_ports))
    ports = _own_ports(exclusive_sockets)
    return Holdings(bool(exclusive_sockets), locked_files, ports)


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
