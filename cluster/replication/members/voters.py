"""Defines the cluster's member list, and its encoding in the Raft log and in the state.

The *state* is the database that results from applying the log. In both places, each member is a row
of its node id and the fields of `Voter`: `[node id, address, flag, disk]`. The rows are sorted by
id. A list that names no disk has format 1, whose rows end with the flag.

- A log entry is the byte `MEMBERS`, followed by `[format, rows]` in msgpack. It always contains the
  complete new list.
- The record in the state is `[format, index, rows]` in msgpack, under the key `keys.MEMBERS`.
  `index` refers to the log entry.

The list of founding members has neither an entry nor a record. Its index is 0.

See rule A10 in `cluster/DESIGN.md`.
"""

from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

import msgpack

from cluster.replication.members.founding_record import ID_SIZE_MAX, MEMBER_COUNT_MAX

# The first byte of a membership entry in the log. Other kinds of entries use 0 to 3.
MEMBERS = b"\4"
FORMAT = 2
# The types in a member's row, for each format.
_ROW_TYPES = {1: [str, str, int], FORMAT: [str, str, int, str]}
ADDRESS_SIZE_MAX = 300
_NUMBER_MAX = 2**63 - 1


class Voter(NamedTuple):
    """One member."""

    # "host:port" of the Raft port; empty if it is not known.
    address: str = ""
    # The flag that the node had when it was added, or 0. A *flag* is a random number that a node
    # stores when its log is new or incomplete. Flags normally prevent voting. This one does not,
    # because a new member cannot have lost acknowledged entries.
    flag: int = 0
    # The id of the only disk on which the member counts. If it is empty, any disk counts.
    disk: str = ""


class Voters(NamedTuple):
    """The members by node id, and the index of the log entry that lists them."""

    entry: int
    members: Mapping[str, Voter]


def founders(addresses: Mapping[str, str] | Iterable[str]) -> Voters:
    """Returns the list of founding members, given either {node id: address} or just the ids."""
    address_by_id = addresses if isinstance(addresses, Mapping) else dict.fromkeys(addresses, "")
    return Voters(0, {node_id: Voter(address_by_id[node_id]) for node_id in sorted(address_by_id)})


def encode_entry(members: Mapping[str, Voter]) -> bytes:
    """Encodes a member list as a log entry."""
    packed: bytes = msgpack.packb([_format_of(members), _rows(members)])
    return MEMBERS + packed


def decode_entry(command: bytes) -> dict[str, Voter]:
    """Decodes a member list from a log entry. Raises `ValueError` if the entry is invalid."""
    if command[:1] != MEMBERS:
        raise ValueError("not a membership entry")
    list_format, rows = _unpack(command[1:], count=2)
    return _parse_members(list_format, rows)


def encode_record(voters: Voters) -> bytes:
    """Encodes a member list as a record of the state."""
    packed: bytes = msgpack.packb([_format_of(voters.members), voters.entry, _rows(voters.members)])
    return packed


def decode_record(record: bytes) -> Voters:
    """Decodes a member list from the state. Raises `ValueError` if the record is invalid."""
    list_format, index, rows = _unpack(record, count=3)
    if type(index) is not int or not 0 <= index <= _NUMBER_MAX:
        raise ValueError("a set of members without an index")
    return Voters(index, _parse_members(list_format, rows))


def _format_of(members: Mapping[str, Voter]) -> int:
    """Returns the oldest format that can hold the list. Feature level 6 knows only format 1."""
    return FORMAT if any(voter.disk for voter in members.values()) else 1


def _rows(members: Mapping[str, Voter]) -> list[tuple[object, ...]]:
    row_length = len(_ROW_TYPES[_format_of(members)])
    return [(node_id, *members[node_id])[:row_length] for node_id in sorted(members)]


def _unpack(data: bytes, count: int) -> list[Any]:
    """Unpacks a msgpack array, and checks that it has `count` items and a known format."""
    try:
        body = msgpack.unpackb(data, strict_map_key=True)
    except (ValueError, msgpack.UnpackException, RecursionError) as error:
        raise ValueError(f"not a set of members ({error})") from error
    if type(body) is not list or not body or type(body[0]) is not int:
        raise ValueError("not a set of members")
    if body[0] not in _ROW_TYPES:
        raise ValueError(f"a set of members of format {body[0]}; this version reads 1 to {FORMAT}")
    if len(body) != count:
        raise ValueError(f"a set of members with {len(body)} parts")
    return body


def _parse_members(list_format: int, rows: object) -> dict[str, Voter]:
    if type(rows) is not list or not 0 < len(rows) <= MEMBER_COUNT_MAX:
        raise ValueError("an invalid set of members")
    members: dict[str, Voter] = {}
    for row in rows:
        if type(row) is not list or [type(part) for part in row] != _ROW_TYPES[list_format]:
            raise ValueError("an invalid member")
        node_id, *fields = row
        voter = Voter(*fields)
        has_valid_ids = 0 < len(node_id) <= ID_SIZE_MAX and len(voter.disk) <= ID_SIZE_MAX
        has_valid_flag = 0 <= voter.flag <= _NUMBER_MAX
        if not has_valid_ids or not has_valid_flag or len(voter.address) > ADDRESS_SIZE_MAX:
            raise ValueError("a member with values out of range")
        members[node_id] = voter
    if len(members) != len(rows) or list(members) != sorted(members):
        raise ValueError("members that are not sorted")
    return members
