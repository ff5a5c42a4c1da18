"""Notes between nodes of this version and of 0.1.0, which sends and reads sentences, not codes."""

from typing import Any

import msgpack
import pytest

from cluster.replication.links.note import Note, Outside, decode_note, encode_note, holds_data
from taskq.membership.condition import Condition

# What version 0.1.0 compares, as it is written there (`status.py`, `membership.py`).
LOST_LOG = "lost its log; does not vote until it is whole"
SUPERSEDED = (
    "its name was given to another disk: this one counts for nothing; empty its data folder, or put"
    " the newer one back"
)
OPENING = "opens its folder again after its disk failed"

# What else it sends.
DIFFERS = "its state is not that of n1, n3; a third member must tell which is right"
JOINING = "no member yet: `taskq cluster add n9 n9:1` makes it one"
REMOVED = "n9 is no member of the cluster any more: entry 11 of the log removed it"
FOUNDING = "the cluster is being founded; waiting for n1"


def note(condition: str = "", words: str = "") -> Note:
    """From a healthy node, but for these."""
    return Note("a:1", words, 1, 2, 3, 4, 5, "0.2.0", 1, 2, 1, condition)


def told_by_0_1_0(state: str) -> bytes:
    """Its notes have eleven fields."""
    data: bytes = msgpack.packb(["a:1", state, 1, 2, 3, 4, 5, "0.1.0", 1, 1, 1])
    return data


def read_by_0_1_0(sent: Note) -> str:
    """The sentence that it finds; it ignores the fields that it does not know."""
    fields = msgpack.unpackb(encode_note(sent))[:11]
    assert [type(one) for one in fields] == [str, str, *[int] * 5, str, *[int] * 3]
    state: str = fields[1]
    return state


@pytest.mark.parametrize(
    ("sentence", "condition", "words"),
    [
        ("", "", ""),
        (LOST_LOG, Condition.LOST_LOG, ""),
        (SUPERSEDED, Condition.SUPERSEDED, ""),
        (OPENING, Condition.DISK_FAILED, ""),
        (DIFFERS, Condition.DIFFERS, DIFFERS),
        (JOINING, Outside.JOINING, JOINING),
        (REMOVED, Outside.REMOVED, REMOVED),
        (FOUNDING, Outside.FOUNDING, FOUNDING),
    ],
)
def test_sentences_of_version_0_1_0_become_codes(sentence: str, condition: str, words: str) -> None:
    told = decode_note(told_by_0_1_0(sentence))
    assert (told.condition, told.words) == (condition, words)
    assert holds_data(told) == (sentence == "")


@pytest.mark.parametrize(
    ("condition", "sentence"),
    [
        (Condition.LOST_LOG, LOST_LOG),
        (Condition.SUPERSEDED, SUPERSEDED),
        (Condition.DISK_FAILED, OPENING),
        # It knows nothing of these, and has to take the node for a healthy follower.
        (Condition.DISK_STUCK, ""),
        (Condition.DISK_FULL, ""),
        ("", ""),
    ],
)
def test_version_0_1_0_reads_the_sentences_that_it_compares(condition: str, sentence: str) -> None:
    assert read_by_0_1_0(note(condition)) == sentence


def test_version_0_1_0_shows_people_the_words_that_it_does_not_compare() -> None:
    assert read_by_0_1_0(note(Outside.REMOVED, "n9 was removed")) == "n9 was removed"


@pytest.mark.parametrize("condition", ["", *Condition, *Outside])
def test_a_note_arrives_as_it_was_sent(condition: str) -> None:
    sent = note(condition)
    assert decode_note(encode_note(sent)) == sent


def test_a_condition_of_a_later_version_is_kept_and_counts_against_the_node() -> None:
    told = decode_note(msgpack.packb([*note("on_fire", "burns"), "a later field"]))
    assert (told.condition, told.words) == ("on_fire", "burns")
    assert not holds_data(told)


@pytest.mark.parametrize("data", [b"", b"\x90", b"\xc0", msgpack.packb([*"abcdefghijkl"])])
def test_anything_else_is_a_value_error(data: Any) -> None:
    with pytest.raises(ValueError, match="status message"):
        decode_note(data)
