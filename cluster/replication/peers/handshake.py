"""Mutual authentication of two nodes by a shared key: challenge and response. Pure, sans-I/O.

    dialler                                       acceptor
    HELLO: nonce, who, to whom        ---->
                                      <----       CHALLENGE: nonce, who, to whom
    PROOF: MAC("dialler", both)       ---->
                                      <----       VERDICT: code, MAC("acceptor", both, code)
    MESSAGE, MESSAGE, ...             ---->       nothing more in this direction

"Both" are the whole payloads of Hello and Challenge. So the MAC covers nonces, ids, cluster ids,
direction and format. Each side draws a fresh nonce: a recorded proof is worth nothing later. Each
role has its own label: a proof cannot be sent back to the side that made it. The dialler proves
first, so an unauthenticated client gets nothing from which it could guess the secret. Ids are
checked only after the proof. The peer is then told the result in one byte.
"""

from __future__ import annotations

import hmac
from collections.abc import Callable, Collection
from enum import IntEnum

from cluster.replication.peers.errors import FrameError
from cluster.replication.peers.frames import CHALLENGE, HELLO, PROOF, VERDICT, Frame, pack_frame
from cluster.replication.peers.introduction import (
    FORMAT,
    NONCE_SIZE,
    Introduced,
    Introduction,
    decode_introduction,
    encode_introduction,
)
from taskq.membership.texts import other_cluster_text

_DIALLER = b"taskq raft dialler\0"
_ACCEPTOR = b"taskq raft acceptor\0"
_MESSAGES = b"taskq raft messages\0"


class Verdict(IntEnum):
    """The answer to an authenticated peer. Numbers are on the wire and never reused."""

    WELCOME = 0
    OTHER_CLUSTER = 1  # it belongs to another cluster
    UNKNOWN_NODE = 2  # this node does not know it as a member
    OWN_ID = 3  # it has the id of the node that it talks to
    WRONG_NODE = 4  # it wanted to reach another node
    WRONG_CERTIFICATE = 5  # its certificate is for another name
    SUPERSEDED = 6  # dial again: a newer connection came first, or the cluster was just founded
    COPY = 7  # another process has its id, and the cluster talks to that one


class NotAuthenticated(FrameError):
    """The peer does not have the secret."""


class SecretRefused(NotAuthenticated):
    """The peer closed the connection when it received the proof."""


class Refused(FrameError):
    """One side proved its id and was turned away. `verdict` tells why."""

    def __init__(self, verdict: Verdict, text: str) -> None:
        super().__init__(text)
        self.verdict = verdict


class Dialling:
    """The side that connected. Give it frames until `message_key` is set."""

    def __init__(
        self, own: Introduction, to: str, key: bytes, random: Callable[[int], bytes]
    ) -> None:
        self._key = key
        self.own = own
        self._to = to
        self._hello = encode_introduction(own, to, random(NONCE_SIZE), FORMAT)
        self._transcript: bytes | None = None
        self.peer: Introduction | None = None  # proved when `message_key` is set
        self.version = 0  # the format of this connection; set with `peer`
        self.message_key: bytes | None = None  # seals the messages that this side sends

    @property
    def waits_for_verdict(self) -> bool:
        """Whether the proof was sent, and not answered yet."""
        return self._transcript is not None and self.message_key is None

    def hello(self) -> bytes:
        """The first frame."""
        return pack_frame(HELLO, self._hello)

    def receive(self, frame: Frame) -> bytes:
        """Returns the answer to send, which may be empty. Raises NotAuthenticated, Refused and
        FrameError."""
        kind, payload = frame
        if kind == CHALLENGE and self._transcript is None:
            return self._prove(payload)
        if kind == VERDICT and self._transcript is not None and self.message_key is None:
            self._conclude(payload, self._transcript)
            return b""
        raise FrameError(f"a frame of kind {kind} in the handshake")

    def _prove(self, payload: bytes) -> bytes:
        introduced = decode_introduction(payload)
        if introduced.version > FORMAT:
            raise FrameError(f"format {introduced.version} was not offered")
        self.peer, self.version = introduced.peer, introduced.version
        self._transcript = _transcript(self._hello, payload)
        return pack_frame(PROOF, _mac(self._key, _DIALLER, self._transcript))

    def _conclude(self, payload: bytes, transcript: bytes) -> None:
        code, mac = payload[:1], payload[1:]
        if not hmac.compare_digest(mac, _mac(self._key, _ACCEPTOR, transcript + code)):
            raise NotAuthenticated("the node that answered does not have the secret")
        assert self.peer is not None
        try:
            verdict = Verdict(code[0])
        except ValueError as error:
            raise FrameError(f"unknown handshake result {code[0]}") from error
        if verdict is not Verdict.WELCOME:
            raise Refused(verdict, f"that node refused the connection: {verdict.name.lower()}")
        judge(self.own, self.peer, wanted=self._to, reached=self.peer.node_id)
        self.message_key = _mac(self._key, _MESSAGES, transcript)


class Accepting:
    """The side that was connected to. Give it frames until `peer` is set, then send `verdict`.
    `others`: further keys that are accepted."""

    def __init__(
        self,
        own: Introduction,
        key: bytes,
        random: Callable[[int], bytes],
        others: Collection[bytes] = (),
    ) -> None:
        self._key = key  # the peer's key, when it is proved
        self._keys = (key, *others)
        self.own = own
        self._nonce = random(NONCE_SIZE)
        self._transcript = b""
        self._claimed: Introduced | None = None
        self.peer: Introduction | None = None  # proved
        self.wanted = ""  # the node that the peer wanted to reach
        self.message_key = b""  # opens the messages that the peer sends; set with `peer`

    @property
    def claimed_id(self) -> str:
        """The node id that the peer gave; empty before. It may not be proved."""
        return "" if self._claimed is None else self._claimed.peer.node_id

    @property
    def is_misdirected(self) -> bool:
        """Whether the peer says that it wants another node, or belongs to another cluster."""
        if self._claimed is None:
            return False
        clusters = {self.own.cluster_id, self._claimed.peer.cluster_id} - {""}
        return self._claimed.to != self.own.node_id or len(clusters) > 1

    def receive(self, frame: Frame) -> bytes:
        """Returns the answer to send, which may be empty. Raises NotAuthenticated and
        FrameError."""
        kind, payload = frame
        if kind == HELLO and self._claimed is None:
            return self._challenge(payload)
        if kind == PROOF and self._claimed is not None and self.peer is None:
            fitting = [
                key
                for key in self._keys
                if hmac.compare_digest(payload, _mac(key, _DIALLER, self._transcript))
            ]
            if not fitting:
                raise NotAuthenticated("the connecting node does not have the secret")
            self._key = fitting[0]
            self.message_key = _mac(self._key, _MESSAGES, self._transcript)
            self.peer, self.wanted = self._claimed.peer, self._claimed.to
            return b""
        raise FrameError(f"a frame of kind {kind} in the handshake")

    def _challenge(self, hello: bytes) -> bytes:
        self._claimed = decode_introduction(hello)
        version = min(self._claimed.version, FORMAT)
        to = self._claimed.peer.node_id
        challenge = encode_introduction(self.own, to, self._nonce, version)
        self._transcript = _transcript(hello, challenge)
        return pack_frame(CHALLENGE, challenge)

    def verdict(self, verdict: Verdict) -> bytes:
        """The last frame of the handshake. Call it when `peer` is set."""
        assert self.peer is not None
        code = bytes([verdict])
        return pack_frame(VERDICT, code + _mac(self._key, _ACCEPTOR, self._transcript + code))


def judge(own: Introduction, peer: Introduction, *, wanted: str, reached: str) -> None:
    """Checks that two nodes that proved their ids belong together. Raises Refused.

    `wanted`: the id that was dialled. `reached`: the id that was found there. A node that belongs
    to no cluster yet talks to any node with the secret.
    """
    if peer.node_id == own.node_id:
        raise Refused(Verdict.OWN_ID, f"another node has this node's id {own.node_id}")
    if wanted != reached:
        raise Refused(Verdict.WRONG_NODE, f"expected {wanted} at this address, but found {reached}")
    if own.cluster_id and peer.cluster_id and own.cluster_id != peer.cluster_id:
        text = other_cluster_text(peer.node_id, peer.cluster_id, own.cluster_id)
        raise Refused(Verdict.OTHER_CLUSTER, text)


def _transcript(hello: bytes, challenge: bytes) -> bytes:
    # The length first: no other pair of payloads gives the same bytes.
    return len(hello).to_bytes(4, "big") + hello + challenge


def _mac(key: bytes, role: bytes, content: bytes) -> bytes:
    return hmac.digest(key, role + content, "sha256")
