"""Defines the message in which a node reports its own address and the members that it knows.

It is sent on each new connection and after each membership change. Only the Raft log decides who
the members are, but this message helps nodes whose log is outdated:

- A node learns where to send replies to a peer that it does not know yet.
- A node that was removed while it was offline learns of its removal.
"""

from typing import NamedTuple

import msgpack

from cluster.replication.members.founding_record import ID_SIZE_MAX, MEMBER_COUNT_MAX
from cluster.replication.members.voters import ADDRESS_SIZE_MAX
from cluster.replication.peers.names import parse_address

FORMAT = 1
# Enough for all members' ids and one address, with 8 spare bytes per id and 1024 per message.
MESSAGE_SIZE_MAX = MEMBER_COUNT_MAX * (ID_SIZE_MAX + 8) + ADDRESS_SIZE_MAX + 1024
_NUMBER_MAX = 2**63 - 1


class MemberMessage(NamedTuple):
    """The sender's view of the membership. New fields may only be added at the end."""

    address: str  # the address of the sender's Raft port
    entry: int  # the index of the log entry that contains `members`
    members: list[str]  # the sorted ids in the newest committed member list that the sender knows
    grace_ms: int = 0  # if the recipient was removed: how much longer it may serve clients


def encode(message: MemberMessage) -> bytes:
    """Encodes a message for sending."""
    packed: bytes = msgpack.packb([FORMAT, *message])
    return packed


def decode(data: bytes | memoryview) -> MemberMessage:
    """Decodes a message. Raises `ValueError` if `data` is not a valid message.

    Extra fields from a newer version are ignored.
    """
    if len(data) > MESSAGE_SIZE_MAX:
        raise ValueError(f"a message of {len(data)} bytes is too large")
    try:
        body = msgpack.unpackb(data, strict_map_key=True)
    except (ValueError, msgpack.UnpackException, RecursionError) as error:
        raise ValueError(f"the message cannot be unpacked ({error})") from error
    # Every version sends at least [format, address, entry, members].
    if type(body) is not list or len(body) < 4 or body[0] != FORMAT:
        raise ValueError("a message of an unknown format")
    _, address, entry, members, *later_fields = body
    grace_ms = later_fields[0] if later_fields else 0  # older versions do not send it
    if type(address) is not str or len(address) > ADDRESS_SIZE_MAX:
        raise ValueError("an invalid address")
    parse_address(address)  # raises ValueError if the address is malformed
    if type(entry) is not int or not 0 <= entry <= _NUMBER_MAX:
        raise ValueError("an invalid index")
    if type(grace_ms) is not int or not 0 <= grace_ms <= _NUMBER_MAX:
        raise ValueError("an invalid grace")
    if type(members) is not list or len(members) > MEMBER_COUNT_MAX:
        raise ValueError("an invalid list of members")
    return MemberMessage(address, entry, [_parse_id(node_id) for node_id in members], grace_ms)


def _parse_id(value: object) -> str:
    if type(value) is not str or not 0 < len(value) <= ID_SIZE_MAX:
        raise ValueError("an invalid id")
    return value
