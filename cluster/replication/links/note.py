"""What a node tells the others about itself every few seconds: values, and their form on the wire.

What is wrong with a node is a code here (`condition`), and our code decides by nothing else. Nodes
of version 0.1.0 know no codes. They send English sentences, and compare those of other nodes with
their own. `encode_note` and `decode_note` translate. No other module knows those sentences.
"""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple, get_args, get_type_hints

import msgpack

from taskq.levels import Build
from taskq.membership.condition import Condition
from taskq.membership.texts import is_joining


class Outside(StrEnum):
    """Why a node takes no part as a member. Nodes tell each other these codes beside those of
    `Condition`. Clients see them as the member's role."""

    FOUNDING = "founding"  # it belongs to no cluster yet
    JOINING = "joining"  # it was not added yet
    REMOVED = "removed"  # it was a member


class Note(NamedTuple):
    """A node's address for clients, its condition, its progress and its version.

    Fields are only ever added, at the end. A node ignores fields that it does not know.
    """

    address: str  # for clients, HOST:PORT
    words: str  # for people: what `condition` alone does not tell, such as names of nodes
    term: int
    applied: int  # index of the last applied entry
    commit: int  # index of the last committed entry
    free_bytes: int  # on the disk of the data folder
    log_bytes: int
    version: str
    level_min: int  # the feature levels that this version runs
    level_max: int
    level: int  # the cluster's feature level; 0 if the node does not know it
    condition: str = ""  # one of `Condition` or `Outside`; empty: nothing is wrong
    is_compiled: bool | None = None  # None: a version that does not say
    peers: str | None = None  # the ids in its raft.peers, with commas between them

    @property
    def build(self) -> Build:
        """The node's version, and the feature levels that it supports."""
        return Build(self.version, self.level_min, self.level_max)


# The types that each field may have.
_TYPES = [get_args(hint) or (hint,) for hint in get_type_hints(Note).values()]

# Sentences of version 0.1.0, letter by letter. It compares what other nodes send with them, so they
# never change. The words that people read are in `status.py`.
_SENTENCES = {
    Condition.LOST_LOG: "lost its log; does not vote until it is whole",
    Condition.SUPERSEDED: (
        "its name was given to another disk: this one counts for nothing; empty its data folder, or"
        " put the newer one back"
    ),
    Condition.DISK_FAILED: "opens its folder again after its disk failed",
}
_CODES: dict[str, str] = {sentence: code for code, sentence in _SENTENCES.items()}
# How its other sentences begin, or what they contain.
_DIFFERS = "its state is not that of "
_REMOVED = " is no member of the cluster any more"

# With these a node still holds its data and votes.
_HARMLESS = frozenset({"", Condition.DISK_STUCK, Condition.DISK_FULL})


def encode_note(note: Note) -> bytes:
    """The note's bytes, which nodes of version 0.1.0 understand, too."""
    sentence = next((text for code, text in _SENTENCES.items() if code == note.condition), "")
    data: bytes = msgpack.packb(note._replace(words=sentence or note.words))
    return data


def decode_note(data: bytes | memoryview) -> Note:
    """The note of any version, with its code. Raises ValueError if the bytes are no note."""
    try:
        note = Note(*msgpack.unpackb(data)[: len(_TYPES)])
    except Exception as error:
        raise ValueError(f"invalid status message: {error}") from error
    if any(type(value) not in types for value, types in zip(note, _TYPES, strict=True)):
        raise ValueError("a status message has fields of the wrong type")
    if not note.condition:
        note = note._replace(condition=_code_of(note.words))
    return note._replace(words="") if note.condition in _SENTENCES else note


def _code_of(sentence: str) -> str:
    """The code for a sentence of version 0.1.0."""
    if not sentence or sentence in _CODES:
        return _CODES.get(sentence, "")
    if sentence.startswith(_DIFFERS):
        return Condition.DIFFERS
    if is_joining(sentence):
        return Outside.JOINING
    # All that is left says what the founding of a cluster waits for.
    return Outside.REMOVED if _REMOVED in sentence else Outside.FOUNDING


def holds_data(note: Note) -> bool:
    """Whether the node has all data of the cluster and votes, as far as it says. A condition that
    this version does not know counts against it."""
    return note.condition in _HARMLESS
