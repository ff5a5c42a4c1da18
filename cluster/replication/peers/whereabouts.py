"""Remembers the IP addresses of other nodes, in case DNS is outdated or unavailable.

These addresses are only *guesses*: a node dials them, and the handshake shows who is there. Guesses
come from three sources:

1. A peer that connects reveals its source address, and also reports where it listens.
2. Each connected peer sends a *table* with the addresses of the nodes that have connected to it.
3. A peer may answer a connection that was meant for another node.

Guesses from the first source are saved in a file, so that they are available after a restart.

See rule A13 in `cluster/DESIGN.md`.
"""

import asyncio
import contextlib
import ipaddress
import json
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

import structlog

from cluster.replication.peers.errors import FrameError
from taskq.limits import KIB

log = structlog.get_logger(__name__)

FILE_NAME = "peers.json"
# The limits for one table. A typical table has a few hundred bytes.
TABLE_SIZE_MAX = 64 * KIB
NODE_COUNT_MAX = 64
GUESS_COUNT_MAX = 2  # per node

# (IP address, port). Port 0 stands for the port of the node's configured address.
Guess = tuple[str, int]
# The guesses for each node id.
Table = dict[str, list[Guess]]


def encode_table(table: Mapping[str, Sequence[Guess]]) -> bytes:
    """Encodes a table as JSON, for sending or saving."""
    rows = list(table.items())[:NODE_COUNT_MAX]
    return json.dumps(dict(rows)).encode()


def decode_table(data: bytes) -> Table:
    """Decodes a table. Raises `FrameError` if `data` is not a valid table."""
    try:
        table = json.loads(data[:TABLE_SIZE_MAX])
        return {
            node_id: [guess(host, port) for host, port in guesses[:GUESS_COUNT_MAX]]
            for node_id, guesses in list(table.items())[:NODE_COUNT_MAX]
        }
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError) as error:
        raise FrameError("an invalid table of addresses") from error


def guess(host: object, port: object) -> Guess:
    """Returns a normalized guess. Raises `ValueError` if the IP address or the port is invalid."""
    if type(host) is not str or type(port) is not int or not 0 <= port <= 65_535:
        raise ValueError(f"{host!r} and {port!r} are not an IP address and a port")
    address = ipaddress.ip_address(host)
    # A socket that listens on "::" reports IPv4 peers as "::ffff:a.b.c.d". Convert those back.
    return str(getattr(address, "ipv4_mapped", None) or address), port


class Whereabouts:
    """The IP addresses at which other nodes were found or reported.

    They are loaded from `file` and saved to it, unless it is None.
    """

    def __init__(self, file: Path | None) -> None:
        self._file = file
        self._seen: Table = {}  # peer id -> [source address, listening address if reported]
        self._reported_by: dict[str, Table] = {}  # the last table from each connected peer
        self._met: dict[str, Guess] = {}  # where each peer has answered unexpectedly
        if file is not None:
            with contextlib.suppress(OSError, FrameError), file.open("rb") as opened:
                self._seen = decode_table(opened.read(TABLE_SIZE_MAX))
        self._saved = dict(self._seen)
        self._saving: asyncio.Future[None] | None = None

    def of(self, peer_id: str) -> list[Guess]:
        """Returns all guesses for a peer."""
        guesses = [*self._seen.get(peer_id, ())]
        for table in self._reported_by.values():
            guesses += table.get(peer_id, ())
        if peer_id in self._met:
            guesses.append(self._met[peer_id])
        return guesses

    def first_hand(self, peer_ids: Iterable[str]) -> Table:
        """Returns the guesses that came from these peers' own connections."""
        return {
            peer_id: self._seen[peer_id] for peer_id in sorted(peer_ids) if peer_id in self._seen
        }

    def connected(self, peer_id: str, host: str) -> None:
        """Records that the peer has connected from the IP address `host`."""
        self._seen[peer_id] = [guess(host, 0)]
        self._reported_by.pop(peer_id, None)
        self._met.pop(peer_id, None)

    def told(self, peer_id: str, table: Table) -> bool:
        """Stores a table from the peer. Returns whether the peer's own addresses have changed."""
        before = self._seen[peer_id]
        source_address = before[0]
        # The peer's row about itself says where the peer listens.
        listening_addresses = table.pop(peer_id, [])
        self._seen[peer_id] = [source_address, *listening_addresses[:1]]
        self._reported_by[peer_id] = table
        return self._seen[peer_id] != before

    def met(self, peer_id: str, place: Guess) -> None:
        """Records that the peer has answered at `place` when another node was dialled."""
        self._met[peer_id] = place

    def silenced(self, peer_id: str) -> None:
        """Discards the table from a peer whose connection has closed."""
        self._reported_by.pop(peer_id, None)

    def forget(self, peer_id: str) -> None:
        """Discards the addresses of a node that is no longer a peer."""
        self._seen.pop(peer_id, None)
        self._met.pop(peer_id, None)

    def save(self, peer_ids: Iterable[str]) -> asyncio.Future[None] | None:
        """Starts saving the guesses for these peers, if they have changed.

        Returns the future of the write that is in progress, or None if there is no write.
        """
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
    """Replaces the file. It is not synced, because losing it only delays reconnecting."""
    temporary = file.with_name(f"{file.name}.new")
    try:
        temporary.write_bytes(data)
        temporary.replace(file)
    except OSError as error:
        log.info("the addresses of the other nodes could not be saved", error=str(error))
