"""The message with which a node tells another one its own address and the members it knows. Pure.

It is sent on each new connection and after each change of members. It decides nothing: the log
does. It has two uses. A node can answer a peer that is not in its list yet. A node that was removed
while it was away learns of it.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import msgpack

from cluster.replication.members.founding_record import ID_SIZE_MAX, MEMBER_COUNT_MAX
from cluster.replication.members.voters import ADDRESS_SIZE_MAX
from cluster.replication.peers.names import parse_address

FORMAT = 1
MESSAGE_SIZE_MAX = MEMBER_COUNT_MAX * (ID_SIZE_MAX + 8) + ADDRESS_SIZE_MAX + 1024
_NUMBER_MAX = 2**63 - 1


class MemberMessage(NamedTuple):
    """What the sender knows of the members. Fields are only ever added, at the end."""

    address: str  # of the sender's Raft port
    entry: int  # index of the log entry that made the set `members`
    members: list[str]  # the newest committed set that the sender knows, sorted
    grace_ms: int = 0  # how long the sender still serves the receiver, which it has removed


def encode(message: MemberMessage) -> bytes:
    """The bytes of a message."""
    packed: bytes = msgpack.packb([FORMAT, *message])
    return packed


def decode(data: bytes | memoryview) -> MemberMessage:
    """Reads what `encode` made; fields that a later version adds at the end are ignored. Raises
    ValueError for anything else."""
    if len(data) > MESSAGE_SIZE_MAX:
        raise ValueError(f"a message of {len(data)} bytes is too large")
    try:
        body = msgpack.unpackb(data, strict_map_key=True)
    except (ValueError, msgpack.UnpackException, RecursionError) as error:
        raise ValueError(f"the message cannot be unpacked ({error})") from error
    if type(body) is not list or len(body) < 4 or body[0] != FORMAT:
        raise ValueError("a message of an unknown format")
    _, address, entry, members, grace_ms, *_ = *body, 0
    if type(address) is not str or len(address) > ADDRESS_SIZE_MAX:
        raise ValueError("an invalid address")
    parse_address(address)
    if type(entry) is not int or not 0 <= entry <= _NUMBER_MAX:
        raise ValueError("an invalid index")
    if type(grace_ms) is not int or not 0 <= grace_ms <= _NUMBER_MAX:
        raise ValueError("an invalid grace")
    if type(members) is not list or len(members) > MEMBER_COUNT_MAX:
        raise ValueError("an invalid list of members")
    return MemberMessage(address, entry, [_id(one) for one in members], grace_ms)


def _id(value: Any) -> str:
    if type(value) is not str or not 0 < len(value) <= ID_SIZE_MAX:
        raise ValueError("an invalid id")
    return value
