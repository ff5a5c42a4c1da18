"""Defines the Raft messages that members exchange, and encodes and decodes them.

On the wire, a message is a msgpack array with the number of its kind, followed by its fields. It
does not name its sender, because the connection is authenticated.

Every message starts with the same two fields:

- `term`: the sender's current term.
- `loss`: the sender's *flag*. This is a random number that a node stores while it may not vote,
  because it is new or may have lost log entries (rule A8 in `cluster/DESIGN.md`). A node that may
  vote sends 0, unless it has kept the flag with which it joined the cluster. It then sends that
  old flag, which identifies its disk (rule A10).
"""

from typing import Any, NamedTuple, get_type_hints

import msgpack

from taskq.primitives.packing import pack_array

# An entry's term and command.
LogEntry = tuple[int, bytes]


class Append(NamedTuple):
    """Carries log entries from the leader to a follower.

    No field depends on the recipient, so the message is encoded only once for all peers.
    """

    term: int
    loss: int
    prev_index: int  # the index of the entry just before `entries`
    prev_term: int  # the term of that entry
    commit: int  # the leader's commit index
    elapsed_ms: int  # the cluster's monotonic time
    entries: list[LogEntry]


class AppendAck(NamedTuple):
    """Acknowledges entries. With a `match` of 0, it only shows that the follower is alive."""

    term: int
    loss: int
    match: int  # the follower's disk has the leader's log up to this index
    wall_ms: int  # the follower's system time


class Reject(NamedTuple):
    """Rejects an `Append` that does not continue the follower's log."""

    term: int
    loss: int
    prev_index: int  # copied from the `Append`
    hint: int  # the follower's guess at the last index where the logs match


class LeaderHeartbeat(NamedTuple):
    """Shows a follower that the leader is alive."""

    term: int
    loss: int
    round: int  # increases by one with each round of heartbeats
    sent: int  # the last index that was sent to this follower
    commit: int  # the leader's commit index
    elapsed_ms: int  # the cluster's monotonic time
    clear: int  # the number of a flag that the follower may clear, or 0
    clear_index: int  # the entry that the follower must have before it clears that flag


class HeartbeatReply(NamedTuple):
    """Answers a `LeaderHeartbeat` with the follower's progress."""

    term: int
    loss: int
    round: int  # copied from the heartbeat
    sent: int  # copied from the heartbeat
    verified: int  # the follower's log matches the leader's up to this index
    match: int  # the last verified entry that is on disk
    last: int  # the last index in the follower's log
    applied: int  # the last index that the follower has applied
    wall_ms: int  # the follower's system time
    digest_index: int
    digest: int  # the checksum of the follower's state at `digest_index`


class PreVote(NamedTuple):
    """Asks whether the sender would get a vote in the term `proposed`. No term is changed."""

    term: int
    loss: int
    proposed: int
    last_index: int
    last_term: int


class PreVoteReply(NamedTuple):
    """Answers a `PreVote`. `uncertain` has the same meaning as in `VoteReply`."""

    term: int
    loss: int
    proposed: int
    granted: bool
    uncertain: bool


class Vote(NamedTuple):
    """Requests a vote for the sender, whose log ends with `last_index` and `last_term`."""

    term: int
    loss: int
    last_index: int
    last_term: int


class VoteReply(NamedTuple):
    """Answers a `Vote`.

    An `uncertain` sender may have lost the end of its log. Its vote counts only if all members vote
    for the same candidate (rule L4).
    """

    term: int
    loss: int
    granted: bool
    uncertain: bool


class TimeoutNow(NamedTuple):
    """Asks a follower to start an election immediately, if its log ends at `last_index`."""

    term: int
    loss: int
    last_index: int


class Newer(NamedTuple):
    """Tells the leader of an older term about the current term."""

    term: int
    loss: int


class Diverged(NamedTuple):
    """Orders a follower to stop, because its state at index `at` differs from the majority's."""

    term: int
    loss: int
    at: int


class Resigned(NamedTuple):
    """Announces that the leader has stepped down, so that an election can start immediately."""

    term: int
    loss: int


Message = (
    Append
    | AppendAck
    | Reject
    | LeaderHeartbeat
    | HeartbeatReply
    | PreVote
    | PreVoteReply
    | Vote
    | VoteReply
    | TimeoutNow
    | Newer
    | Diverged
    | Resigned
)

# The number of each kind on the wire. A number must never be reused.
KINDS: dict[int, type[Message]] = {
    1: Append,
    2: AppendAck,
    3: Reject,
    4: LeaderHeartbeat,
    5: HeartbeatReply,
    6: PreVote,
    7: PreVoteReply,
    8: Vote,
    9: VoteReply,
    10: TimeoutNow,
    11: Newer,
    12: Diverged,
    13: Resigned,
}
_KIND_OF_CLASS = {message_class: number for number, message_class in KINDS.items()}
# The types of each message's fields. `Append.entries` is the only field that is a list.
_TYPES: dict[type[Message], tuple[type, ...]] = {
    message_class: tuple(
        hint if hint in (int, bool) else list for hint in get_type_hints(message_class).values()
    )
    for message_class in KINDS.values()
}
_NUMBER_MAX = 2**63 - 1


def encode(message: Message) -> bytes:
    """Encodes a message for sending."""
    data: bytes = pack_array((_KIND_OF_CLASS[type(message)], *message))
    return data


def decode(data: bytes | memoryview) -> Message:
    """Decodes a message. Raises `ValueError` if `data` is not a valid message."""
    try:
        kind, *fields = msgpack.unpackb(data, use_list=True, strict_map_key=True)
        if type(kind) is not int:  # as dictionary keys, True and 1.0 would be equal to 1
            raise TypeError(f"{kind!r:.40} is not a kind of message")
        message_class = KINDS[kind]
        types = _TYPES[message_class]
    except Exception as error:
        raise ValueError(f"invalid Raft message: {error}") from error
    if len(fields) != len(types):
        raise ValueError(
            f"{message_class.__name__} with {len(fields)} fields instead of {len(types)}"
        )
    for position, value in enumerate(fields):
        # Each field must have exactly its declared type, and an integer must also be in range.
        if type(value) is not types[position] or (
            type(value) is int and not 0 <= value <= _NUMBER_MAX
        ):
            raise ValueError(f"{message_class.__name__} with the field {value!r:.40}")
    if message_class is Append:
        _check_entries(fields[-1])
    # This is twice as fast as calling the `NamedTuple` class.
    message: Any = tuple.__new__(message_class, fields)
    return message  # type: ignore[no-any-return]


def _check_entries(entries: list[Any]) -> None:
    for entry in entries:
        if not (type(entry) is list and len(entry) == 2):
            raise ValueError("an append with an invalid entry")
        term, command = entry
        if type(term) is not int or not 0 <= term <= _NUMBER_MAX or type(command) is not bytes:
            raise ValueError("an append with a malformed entry")
