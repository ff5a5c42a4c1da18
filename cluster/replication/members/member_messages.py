"""Defines the message in which a node reports its own address and the members that it knows.

It is sent on each new connection and after each membership change. Only the Raft log decides who
the members are, but this message helps nodes whose log is outdated:

- A node learns where to send replies to a peer that it does not know yet.
- A node that was removed while it was offline learns of its removal.
- A node that runs on an older disk learns that a newer one has replaced it.
"""

from typing import NamedTuple

import msgpack

from cluster.replication.members.founding_record import ID_SIZE_MAX, MEMBER_COUNT_MAX
from cluster.replication.members.voters import ADDRESS_SIZE_MAX, Voter, Voters
from cluster.replication.peers.names import parse_address

FORMAT = 1
# Enough for all node ids, disk ids and one address, with 8 spare bytes per id and 1024 per message.
MESSAGE_SIZE_MAX = 2 * MEMBER_COUNT_MAX * (ID_SIZE_MAX + 8) + ADDRESS_SIZE_MAX + 1024
_NUMBER_MAX = 2**63 - 1


class MemberMessage(NamedTuple):
    """The sender's view of the membership. New fields may only be added at the end."""

    address: str  # the address of the sender's Raft port
    entry: int  # the index of the log entry that contains `members`
    members: list[str]  # the sorted ids in the newest committed member list that the sender knows
    grace_ms: int = 0  # if the recipient was removed: how much longer it may serve clients
    disks: tuple[str, ...] = ()  # the disk of each of `members`, if the list names any


def report_of(voters: Voters, address: str, grace_ms: int) -> MemberMessage:
    """Returns the message that reports a committed member list."""
    disks = tuple(voter.disk for voter in voters.members.values())
    if not any(disks):
        disks = ()
    return MemberMessage(address, voters.entry, list(voters.members), grace_ms, disks)


def voters_in(message: MemberMessage) -> Voters:
    """Returns the member list that a message reports. It has no addresses."""
    disks = dict(zip(message.members, message.disks, strict=False))
    members = {node_id: Voter(disk=disks.get(node_id, "")) for node_id in sorted(message.members)}
    return Voters(message.entry, members)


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
    # Older versions do not send these.
    grace_ms = later_fields[0] if later_fields else 0
    disks = later_fields[1] if len(later_fields) > 1 else []
    if type(address) is not str or len(address) > ADDRESS_SIZE_MAX:
        raise ValueError("an invalid address")
    parse_address(address)  # raises ValueError if the address is malformed
    if type(entry) is not int or not 0 <= entry <= _NUMBER_MAX:
        raise ValueError("an invalid index")
    if type(grace_ms) is not int or not 0 <= grace_ms <= _NUMBER_MAX:
        raise ValueError("an invalid grace")
    if type(members) is not list or len(members) > MEMBER_COUNT_MAX:
        raise ValueError("an invalid list of members")
    if type(disks) is not list or any(type(disk) is not str for disk in disks):
        raise ValueError("an invalid list of disks")
    node_ids = [_parse_id(node_id) for node_id in members]
    return MemberMessage(address, entry, node_ids, grace_ms, tuple(disks))


def _parse_id(value: object) -> str:
    if type(value) is not str or not 0 < len(value) <= ID_SIZE_MAX:
        raise ValueError("an invalid id")
    return value
