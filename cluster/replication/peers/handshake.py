"""Authenticates two nodes to each other with a shared key. This module does no I/O.

    dialler                                     acceptor
    HELLO: nonce, own ids, target id    ---->
                                        <----   CHALLENGE: nonce, own ids, target id
    PROOF: MAC("dialler", transcript)   ---->
                                        <----   VERDICT: code, MAC("acceptor", transcript, code)
    MESSAGE, MESSAGE, ...               ---->

The *transcript* consists of the payloads of HELLO and CHALLENGE. So each MAC covers the nonces, the
node ids, the cluster ids and the format version.

- Both sides choose a fresh nonce, so a recorded proof cannot be replayed.
- Each role has its own label, so a proof cannot be reflected to its sender.
- The dialler sends its proof first, so an unauthenticated client gets no data for guessing the
  secret.

The acceptor checks the ids only after the proof, and reports the result in the verdict.
"""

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
    """The acceptor's answer to an authenticated dialler. The numbers must never be reused."""

    WELCOME = 0
    OTHER_CLUSTER = 1  # the dialler belongs to another cluster
    UNKNOWN_NODE = 2  # it is not a known member
    OWN_ID = 3  # it has the same id as the acceptor
    WRONG_NODE = 4  # it wanted to reach another node
    WRONG_CERTIFICATE = 5  # its certificate is for another name
    SUPERSEDED = 6  # this attempt is outdated, for example by a newer connection; dial again
    COPY = 7  # another process with its id is already connected


class NotAuthenticated(FrameError):
    """The peer does not have the secret."""


class SecretRefused(NotAuthenticated):
    """The peer closed the connection when it received the proof."""


class Refused(FrameError):
    """Raised if a node is refused because of its identity. `verdict` is the reason."""

    def __init__(self, verdict: Verdict, text: str) -> None:
        super().__init__(text)
        self.verdict = verdict


class Dialling:
    """The dialler's side of the handshake with the node `to`.

    Send `hello()`, and then pass incoming frames to `receive` until `message_key` is set.
    """

    def __init__(
        self, own: Introduction, to: str, key: bytes, random: Callable[[int], bytes]
    ) -> None:
        self._key = key
        self.own = own
        self._to = to
        self._hello = encode_introduction(own, to, random(NONCE_SIZE), FORMAT)
        self._transcript: bytes | None = None
        self.peer: Introduction | None = None  # unverified until `message_key` is set
        self.version = 0  # the format of this connection; set with `peer`
        self.message_key: bytes | None = None  # authenticates the messages after the handshake

    @property
    def waits_for_verdict(self) -> bool:
        """Whether the proof was sent, and not answered yet."""
        return self._transcript is not None and self.message_key is None

    def hello(self) -> bytes:
        """Returns the first frame."""
        return pack_frame(HELLO, self._hello)

    def receive(self, frame: Frame) -> bytes:
        """Processes a frame, and returns the bytes to send in reply, which may be empty.

        Raises `FrameError` or one of its subclasses if the handshake fails.
        """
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
        self.peer = introduced.peer
        self.version = introduced.version
        self._transcript = _transcript(self._hello, payload)
        return pack_frame(PROOF, _mac(self._key, _DIALLER, self._transcript))

    def _conclude(self, payload: bytes, transcript: bytes) -> None:
        code = payload[:1]
        mac = payload[1:]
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
    """The acceptor's side of the handshake.

    Pass incoming frames to `receive` until `peer` is set, and then send `verdict()`. The dialler
    may use `key` or any of the keys in `others`.
    """

    def __init__(
        self,
        own: Introduction,
        key: bytes,
        random: Callable[[int], bytes],
        others: Collection[bytes] = (),
    ) -> None:
        self._key = key  # replaced by the key that the peer turns out to use
        self._keys = (key, *others)
        self.own = own
        self._nonce = random(NONCE_SIZE)
        self._transcript = b""
        self._claimed: Introduced | None = None  # the unverified content of the HELLO frame
        self.peer: Introduction | None = None  # set once the peer is authenticated
        self.wanted = ""  # the node that the peer wanted to reach
        self.message_key = b""  # verifies the peer's messages; set together with `peer`

    @property
    def claimed_id(self) -> str:
        """The unverified node id from the HELLO frame, or "" before that frame has arrived."""
        return "" if self._claimed is None else self._claimed.peer.node_id

    @property
    def is_misdirected(self) -> bool:
        """Whether the peer says that it wants another node, or belongs to another cluster."""
        if self._claimed is None:
            return False
        # A node without a cluster has an empty cluster id, which conflicts with no other id.
        cluster_ids = {self.own.cluster_id, self._claimed.peer.cluster_id} - {""}
        clusters_differ = len(cluster_ids) > 1
        return self._claimed.to != self.own.node_id or clusters_differ

    def receive(self, frame: Frame) -> bytes:
        """Processes a frame, and returns the bytes to send in reply, which may be empty.

        Raises `NotAuthenticated` for a wrong proof, and `FrameError` for an invalid frame.
        """
        kind, payload = frame
        if kind == HELLO and self._claimed is None:
            return self._challenge(payload)
        if kind == PROOF and self._claimed is not None and self.peer is None:
            matching_keys = [
                key
                for key in self._keys
                if hmac.compare_digest(payload, _mac(key, _DIALLER, self._transcript))
            ]
            if not matching_keys:
                raise NotAuthenticated("the connecting node does not have the secret")
            self._key = matching_keys[0]
            self.message_key = _mac(self._key, _MESSAGES, self._transcript)
            self.peer = self._claimed.peer
            self.wanted = self._claimed.to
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
        """Returns the last frame of the handshake. Call it when `peer` is set."""
        assert self.peer is not None
        code = bytes([verdict])
        return pack_frame(VERDICT, code + _mac(self._key, _ACCEPTOR, self._transcript + code))


def judge(own: Introduction, peer: Introduction, *, wanted: str, reached: str) -> None:
    """Raises `Refused` unless the ids of the two nodes allow them to communicate.

    `wanted` is the node id that was dialled, and `reached` is the id of the node that answered. A
    node that belongs to no cluster yet may talk to a node of any cluster.
    """
    if peer.node_id == own.node_id:
        raise Refused(Verdict.OWN_ID, f"another node has this node's id {own.node_id}")
    if wanted != reached:
        raise Refused(Verdict.WRONG_NODE, f"expected {wanted} at this address, but found {reached}")
    if own.cluster_id and peer.cluster_id and own.cluster_id != peer.cluster_id:
        text = other_cluster_text(peer.node_id, peer.cluster_id, own.cluster_id)
        raise Refused(Verdict.OTHER_CLUSTER, text)


def _transcript(hello: bytes, challenge: bytes) -> bytes:
    # The length prefix ensures that no other pair of payloads gives the same bytes.
    return len(hello).to_bytes(4, "big") + hello + challenge


def _mac(key: bytes, role: bytes, content: bytes) -> bytes:
    return hmac.digest(key, role + content, "sha256")
