"""Raft messages on their way out. Each waits until the data that it tells is on disk (A2)."""

from __future__ import annotations

from collections.abc import Callable

from cluster.replication.log.journal import LogJournal
from cluster.replication.raft.messages import Message, encode


class Outbox:
    """Sends a message at once, or keeps it until the flush that it depends on.

    Messages wait in order, but a message that depends on less data may overtake others.

    `transmit(peer_id, bytes)`: hands a message to the network, which may lose it. Returns whether
    there was a connection.
    `flush()`: makes the network write what it was given.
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
        self._is_unflushed = False
        self._waiting: list[tuple[int, str, Message]] = []

    def send(self, peer_id: str, message: Message) -> None:
        """Sends the message when term and vote are on disk, because every message tells the
        term."""
        self._send(self._journal.term_mark, peer_id, message)

    def send_after_all(self, peer_id: str, message: Message) -> None:
        """Sends the message when every change so far is on disk."""
        self._send(self._journal.mark, peer_id, message)

    def _send(self, mark: int, peer_id: str, message: Message) -> None:
        if mark <= self._journal.flushed_mark:
            self.release()  # the leader takes an older answer after a newer one for a lost log
            self.send_encoded(peer_id, encode(message))
        else:
            self._waiting.append((mark, peer_id, message))

    @property
    def clear(self) -> bool:
        """Whether a message that tells the term could go out now."""
        return self._journal.term_mark <= self._journal.flushed_mark

    def send_encoded(self, peer_id: str, data: bytes) -> bool:
        """Hands encoded bytes over now. Call it only while `clear`. Returns whether there was a
        connection."""
        self._is_unflushed = True
        return self._transmit(peer_id, data)

    def flush(self) -> None:
        """Makes the network write now what was sent."""
        if self._is_unflushed:
            self._is_unflushed = False
            self._flush()

    @property
    def is_empty(self) -> bool:
        """Whether no message waits for the disk."""
        return not self._waiting

    def release(self) -> None:
        """A flush returned."""
        if not self._waiting:
            return
        flushed = self._journal.flushed_mark
        waiting, self._waiting = self._waiting, []
        for mark, peer_id, message in waiting:
            if mark <= flushed:
                self.send_encoded(peer_id, encode(message))
            else:
                self._waiting.append((mark, peer_id, message))
