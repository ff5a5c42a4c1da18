"""Defines the messages with which new nodes found a cluster, and encodes and decodes them.

`founding.py` describes the protocol. A message is a msgpack array of the format, the number of its
kind, and its fields. A `members` field holds the sorted node ids from the sender's `raft.peers`.
"""

from collections.abc import Mapping
from dataclasses import dataclass

import msgpack

from cluster.replication.members.founding_record import ID_SIZE_MAX, MEMBER_COUNT_MAX

FORMAT = 1
# Enough for a node id and a disk id per member, with 8 spare bytes per id and 1024 per message.
MESSAGE_SIZE_MAX = MEMBER_COUNT_MAX * 2 * (ID_SIZE_MAX + 8) + 1024


@dataclass(frozen=True, slots=True)
class Ask:
    """Asks whether a cluster exists. It is sent by a node that belongs to none yet."""

    members: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Prepare:
    """Proposes a cluster id. It is sent by the founding member with the lowest id."""

    cluster_id: str
    members: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Answer:
    """Accepts a `Prepare`, and names the disk with which the sender would vote."""

    cluster_id: str
    disk_id: str


@dataclass(frozen=True, slots=True)
class Formed:
    """Announces that the cluster is founded. `disks` maps each founder's id to its disk id."""

    cluster_id: str
    disks: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class Differ:
    """Reports that the sender's `raft.peers` lists different nodes than the recipient's."""

    members: tuple[str, ...]


FoundingMessage = Ask | Prepare | Answer | Formed | Differ


def encode(message: FoundingMessage) -> bytes:
    """Encodes a message for sending."""
    packed: bytes = msgpack.packb([FORMAT, *_fields(message)])
    return packed


def _fields(message: FoundingMessage) -> list[object]:
    """Returns the number of the message's kind, followed by its fields."""
    match message:
        case Ask(members):
            return [1, list(members)]
        case Prepare(cluster_id, members):
            return [2, cluster_id, list(members)]
        case Answer(cluster_id, disk_id):
            return [3, cluster_id, disk_id]
        case Formed(cluster_id, disks):
            return [4, cluster_id, dict(disks)]
        case Differ(members):
            return [5, list(members)]


def decode(data: bytes) -> FoundingMessage:
    """Decodes a message. Raises `ValueError` if `data` is not a valid message."""
    if len(data) > MESSAGE_SIZE_MAX:
        raise ValueError(f"a founding message of {len(data)} bytes is too large")
    try:
        body = msgpack.unpackb(data, strict_map_key=True)
    except (ValueError, msgpack.UnpackException, RecursionError) as error:
        raise ValueError(f"the founding message cannot be unpacked ({error})") from error
    if (
        type(body) is not list
        or len(body) < 2
        or type(body[0]) is not int
        or type(body[1]) is not int
    ):
        raise ValueError("a founding message without format and kind")
    if body[0] != FORMAT:
        raise ValueError(f"a founding message of format {body[0]}; this version knows {FORMAT}")
    match body[1:]:
        case [1, members]:
            return Ask(_parse_members(members))
        case [2, cluster_id, members]:
            return Prepare(_parse_id(cluster_id), _parse_members(members))
        case [3, cluster_id, disk_id]:
            return Answer(_parse_id(cluster_id), _parse_id(disk_id))
        case [4, cluster_id, dict(disks)] if 0 < len(disks) <= MEMBER_COUNT_MAX:
            checked = {_parse_id(node_id): _parse_id(disk_id) for node_id, disk_id in disks.items()}
            return Formed(_parse_id(cluster_id), checked)
        case [5, members]:
            return Differ(_parse_members(members))
    raise ValueError("a founding message of an unknown kind")


def _parse_id(value: object) -> str:
    if type(value) is not str or not 0 < len(value) <= ID_SIZE_MAX or not value.isprintable():
        raise ValueError("an invalid id")
    return value


def _parse_members(values: object) -> tuple[str, ...]:
    if type(values) is not list or not 0 < len(values) <= MEMBER_COUNT_MAX:
        raise ValueError("an invalid list of members")
    members = tuple(_parse_id(value) for value in values)
    if list(members) != sorted(set(members)):
        raise ValueError("a list of members that is not sorted")
    return members
