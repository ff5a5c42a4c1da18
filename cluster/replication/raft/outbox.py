"""Holds outgoing Raft messages back until the data that they report is on disk.

For example, a node must not send a vote that it could forget in a crash. The journal writes its
changes in numbered batches. Each message waits for one batch number, which is called its *mark*.

See rule A2 in `cluster/DESIGN.md`.
"""

from collections.abc import Callable

from cluster.replication.log.journal import LogJournal
from cluster.replication.raft.messages import Message, encode


class Outbox:
    """Sends a message immediately, or keeps it until the batch that it depends on is written.

    Messages with the same mark keep their order. A message may overtake one with a higher mark.

    - `transmit`: hands bytes for a peer to the network, which may lose them. It returns whether
      there was a connection.
    - `flush`: makes the network write its queued messages.
    """

    def __init__(
        self,
        journal: LogJournal,
        transmit: Callable[[str, bytes], bool],
        flush: Callable[[], None],
    ) -> None:
        self._journal = journal
        self._transmit = transmit
        self._flush = flush
        self._is_unflushed = False  # whether anything was transmitted since the last `flush`
        self._waiting: list[tuple[int, str, Message]] = []  # (mark, peer id, message)

    def send(self, peer_id: str, message: Message) -> None:
        """Sends the message once the current term and vote are on disk."""
        self._send(self._journal.term_mark, peer_id, message)

    def send_after_all(self, peer_id: str, message: Message) -> None:
        """Sends the message when every change so far is on disk."""
        self._send(self._journal.mark, peer_id, message)

    def _send(self, mark: int, peer_id: str, message: Message) -> None:
        if mark <= self._journal.flushed_mark:
            # Send older messages first. If replies arrived out of order, the leader would conclude
            # that this node has lost entries.
            self.release()
            self.send_encoded(peer_id, encode(message))
        else:
            self._waiting.append((mark, peer_id, message))

    @property
    def clear(self) -> bool:
        """Whether the current term and vote are on disk, so that `send` would not wait."""
        return self._journal.term_mark <= self._journal.flushed_mark

    def send_encoded(self, peer_id: str, data: bytes) -> bool:
        """Sends an encoded message immediately. Returns whether there was a connection.

        Call this only while `clear` is true.
        """
        self._is_unflushed = True
        return self._transmit(peer_id, data)

    def flush(self) -> None:
        """Makes the network write the transmitted messages now."""
        if self._is_unflushed:
            self._is_unflushed = False
            self._flush()

    @property
    def is_empty(self) -> bool:
        """Whether no message waits for the disk."""
        return not self._waiting

    def release(self) -> None:
        """Sends the waiting messages whose batch has been written."""
        if not self._waiting:
            return
        flushed = self._journal.flushed_mark
        waiting = self._waiting
        self._waiting = []
        for mark, peer_id, message in waiting:
            if mark <= flushed:
                self.send_encoded(peer_id, encode(message))
            else:
                self._waiting.append((mark, peer_id, message))
