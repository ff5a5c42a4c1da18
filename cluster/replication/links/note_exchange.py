"""Exchanges notes with the other nodes.

A note (`note.py`) is the first message on each connection, and is repeated every few seconds.
"""

import asyncio
from collections.abc import Callable

import structlog

from cluster.replication.links.build import OtherVersionNeeded, refuse_cluster
from cluster.replication.links.channels import NOTE
from cluster.replication.links.environment import Network
from cluster.replication.links.note import Note, decode_note, encode_note
from taskq.levels import Build
from taskq.membership.condition import Condition

# The name of a logger appears in its lines, so all parts of `Links` share one name.
log = structlog.get_logger("cluster.replication.links.links")

# The interval between two notes.
NOTE_SECS = 2.0


class NoteExchange:
    """Sends this node's note, and stores the notes of its peers.

    - `build`: this node's version.
    - `note`: returns this node's current note.
    - `believes`: returns whether to accept a peer's report of the cluster's feature level, which is
      the version of the cluster's commands and data formats.
    - `on_failure`: called with an error if this node does not support that feature level.
    """

    def __init__(
        self,
        network: Network,
        build: Build,
        *,
        note: Callable[[], Note],
        believes: Callable[[str], bool],
        on_failure: Callable[[BaseException], None],
    ) -> None:
        self._network = network
        self._build = build
        self._note = note
        self._believes = believes
        self._on_failure = on_failure
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self.latest: dict[str, Note] = {}  # each peer's last note
        self.builds: dict[str, Build] = {}  # the version reported on each current connection
        # Called with the id of a peer whose note asks for a snapshot.
        self.on_snapshot_wanted: Callable[[str], None] = lambda peer_id: None

    def start(self) -> None:
        """Starts sending notes periodically."""
        self._timer = self._loop.call_later(NOTE_SECS, self._send_notes_regularly)

    def stop(self) -> None:
        """Stops sending notes periodically."""
        if self._timer is not None:
            self._timer.cancel()

    def tell(self) -> None:
        """Sends this node's note to all peers now."""
        for peer_id in sorted(self._network.connected()):
            self.send_to(peer_id)

    def send_to(self, peer_id: str) -> None:
        """Sends this node's note to one peer."""
        self._network.send(peer_id, NOTE + encode_note(self._note()))

    def _send_notes_regularly(self) -> None:
        self._timer = self._loop.call_later(NOTE_SECS, self._send_notes_regularly)
        self.tell()

    def runs_floor(self, peer_id: str) -> bool:
        """Returns whether a peer has reported a new enough version on its current connection."""
        build = self.builds.get(peer_id)
        return build is not None and build.runs_floor()

    def receive(self, peer_id: str, payload: memoryview) -> None:
        """Stores a peer's note, and checks that this node supports the feature level in it."""
        try:
            note = decode_note(payload)
        except ValueError as error:
            log.warning("an invalid status message was ignored", peer=peer_id, error=str(error))
            return
        self.latest[peer_id] = note
        self._network.expect_stop(peer_id, note.condition == Condition.STOPPING)
        build = note.build
        if not build.runs_floor() and peer_id not in self.builds:
            log.warning(
                "a node is ignored, because its version is too old to work with this one. Upgrade"
                " it, and keep its data folder",
                peer=peer_id,
                version=build.version,
            )
        self.builds[peer_id] = build
        if note.wants_snapshot:
            self.on_snapshot_wanted(peer_id)
        if not self._believes(peer_id):
            return
        try:
            refuse_cluster(self._build, note.level, peer_id, build)
        except OtherVersionNeeded as error:
            # This stops the node. A note is the first message on a connection, so the peer has not
            # yet delivered any log entry that this version cannot read.
            self._on_failure(error)
