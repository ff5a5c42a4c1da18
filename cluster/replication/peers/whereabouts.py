"""Where the other nodes may be, if their names do not lead to them (A13).

A name server repeats an old answer for a while, and may be down. So a node collects *guesses*:

    where a peer's admitted connection comes from, and where the peer says that it listens
    what the other peers know of this, as long as they are connected
    where a peer answered a dial that was meant for another one

A guess proves nothing. It is dialled, and the handshake tells who is there. Guesses of the first
kind are kept in a file, so that a node which restarts needs no name either.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import json
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

import structlog

from cluster.replication.peers.errors import FrameError
from taskq.limits import KIB

log = structlog.get_logger(__name__)

FILE_NAME = "peers.json"
# Limits of one table, which has a few hundred bytes.
TABLE_SIZE_MAX = 64 * KIB
NODE_COUNT_MAX = 64
GUESS_COUNT_MAX = 2

# An IP address and a port. Port 0: that of the node's configured address.
Guess = tuple[str, int]
Table = dict[str, list[Guess]]


def encode_table(table: Mapping[str, Sequence[Guess]]) -> bytes:
    """The bytes of a table, for the wire and the file."""
    return json.dumps(dict(list(table.items())[:NODE_COUNT_MAX])).encode()


def decode_table(data: bytes) -> Table:
    """Reads what `encode_table` made. Raises FrameError for anything else."""
    try:
        table = json.loads(data[:TABLE_SIZE_MAX])
        return {
            node_id: [guess(host, port) for host, port in guesses[:GUESS_COUNT_MAX]]
            for node_id, guesses in list(table.items())[:NODE_COUNT_MAX]
        }
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError) as error:
        raise FrameError("an invalid table of addresses") from error


def guess(host: Any, port: Any) -> Guess:
    """Raises ValueError unless these are an IP address and a port."""
    if type(host) is not str or type(port) is not int or not 0 <= port < 1 << 16:
        raise ValueError(f"{host!r} and {port!r} are not an IP address and a port")
    address = ipaddress.ip_address(host)
    # A socket that listens on "::" shows IPv4 addresses in this form.
    return str(getattr(address, "ipv4_mapped", None) or address), port


class Whereabouts:
    """The IP addresses at which other nodes were found or reported.

    `file`: None to keep nothing.
    """

    def __init__(self, file: Path | None) -> None:
        self._file = file
        self._seen: Table = {}
        self._told_by: dict[str, Table] = {}
        self._met: dict[str, Guess] = {}
        if file is not None:
            with contextlib.suppress(OSError, FrameError), file.open("rb") as opened:
                self._seen = decode_table(opened.read(TABLE_SIZE_MAX))
        self._saved = dict(self._seen)
        self._saving: asyncio.Future[None] | None = None

    def of(self, peer_id: str) -> list[Guess]:
        """All guesses for a peer."""
        found = [*self._seen.get(peer_id, ())]
        for table in self._told_by.values():
            found += table.get(peer_id, ())
        if peer_id in self._met:
            found.append(self._met[peer_id])
        return found

    def first_hand(self, peer_ids: Iterable[str]) -> Table:
        """What the connections of these peers showed."""
        return {one: self._seen[one] for one in sorted(peer_ids) if one in self._seen}

    def connected(self, peer_id: str, host: str) -> None:
        """A connection of the peer from that IP address was admitted."""
        self._seen[peer_id] = [guess(host, 0)]
        self._told_by.pop(peer_id, None)
        self._met.pop(peer_id, None)

    def told(self, peer_id: str, table: Table) -> bool:
        """The peer sent a table on its connection. Returns whether it tells news of the peer."""
        before = self._seen[peer_id]
        self._seen[peer_id] = [before[0], *table.pop(peer_id, [])[:1]]
        self._told_by[peer_id] = table
        return self._seen[peer_id] != before

    def met(self, peer_id: str, place: Guess) -> None:
        """A node that gave this id answered there."""
        self._met[peer_id] = place

    def silenced(self, peer_id: str) -> None:
        """The peer's connection is closed."""
        self._told_by.pop(peer_id, None)

    def forget(self, peer_id: str) -> None:
        """The node is not a peer."""
        self._seen.pop(peer_id, None)
        self._met.pop(peer_id, None)

    def save(self, peer_ids: Iterable[str]) -> asyncio.Future[None] | None:
        """Begins to write the guesses for these peers, if they have changed. Returns the write that
        is under way, if there is one."""
        if self._saving is not None and not self._saving.done():
            return self._saving
        table = self.first_hand(peer_ids)
        if self._file is None or not table or table == self._saved:
            return None
        self._saved = table
        loop = asyncio.get_running_loop()
        self._saving = loop.run_in_executor(None, _write, self._file, encode_table(table))
        return self._saving


def _write(file: Path, data: bytes) -> None:
    """Not synced: a file that is lost or damaged only costs time."""
    new = file.with_name(f"{file.name}.new")
    try:
        new.write_bytes(data)
        new.replace(file)
    except OSError as error:
        log.info("the addresses of the other nodes could not be saved", error=str(error))
