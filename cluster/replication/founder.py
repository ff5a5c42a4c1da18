"""Performs the disk writes and sends the messages that are needed to create a new cluster.

`Founding` implements the protocol by which the first nodes agree on their cluster. It does no I/O,
and returns a list of steps instead. `Founder` carries out those steps.
"""

import uuid
from collections.abc import Callable

import structlog

from cluster.replication.links.channels import FOUNDING
from cluster.replication.links.group_settings import GroupSettings
from cluster.replication.links.links import Links
from cluster.replication.members.founding import Founding, Save, Step
from cluster.replication.members.founding_record import Folder, record_of, with_record
from cluster.storage.errors import StorageFailed

log = structlog.get_logger(__name__)


class Founder:
    """Connects the `Founding` protocol to the data folder and the network.

    - `on_formed`: called once, when the data folder records that the cluster is formed.
    - `mint`: returns a new, unique cluster id.
    """

    def __init__(
        self,
        folder: Folder,
        group: GroupSettings,
        links: Links,
        on_formed: Callable[[], None],
        mint: Callable[[], str] = lambda: uuid.uuid4().hex,
    ) -> None:
        self._folder = folder
        self._group = group
        self._links = links
        self._on_formed = on_formed
        self._mint = mint
        self.founding = self._from_disk()
        links.handlers[FOUNDING] = self._received

    def _from_disk(self) -> Founding:
        """Returns a `Founding` that resumes from the record in the data folder."""
        identity = self._folder.identity
        group = self._group
        record = record_of(identity)
        return Founding(group.node_id, group.members, identity.disk_id, record, self._mint)

    def _received(self, peer_id: str, message: memoryview) -> None:
        self._carry_out(self.founding.receive(peer_id, bytes(message)))

    def link_up(self, peer_id: str) -> None:
        """Handles a new connection to a peer."""
        self._carry_out(self.founding.connected(peer_id))

    def wake(self, now: float) -> None:
        """Lets the protocol repeat lost messages. Call this regularly, with the loop's time."""
        self._carry_out(self.founding.wake(now))

    def _carry_out(self, steps: list[Step]) -> None:
        """Carries out the steps in order. If a write fails, the remaining steps are dropped."""
        formed = False
        for step in steps:
            if isinstance(step, Save):
                # This blocks the event loop for a disk sync, but only a few times per folder.
                identity = with_record(self._folder.identity, step.record)
                try:
                    self._folder.update_identity(identity)
                except StorageFailed as error:
                    # Return to the record that is on disk. The protocol then repeats this step.
                    self.founding = self._from_disk()
                    log.error(
                        "the founding of the cluster could not be written to disk and will be"
                        " retried. Check free space and the disk",
                        error=str(error),
                    )
                    return
                formed = formed or step.record.formed
            else:
                self._links.send(FOUNDING, step.peer_id, step.message)
        if formed:
            self._links.set_cluster(self._folder.identity.cluster_id)
            self._on_formed()
