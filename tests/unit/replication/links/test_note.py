"""The notes that nodes send each other."""

from typing import Any

import msgpack
import pytest

from cluster.replication.links.note import Note, Outside, decode_note, encode_note, holds_data
from taskq.membership.condition import Condition


def note(condition: str = "", words: str = "") -> Note:
    """From a healthy node, but for these."""
    return Note("a:1", words, 1, 2, 3, 4, 5, "0.2.0", 1, 2, 1, condition)


def test_the_short_note_of_the_first_release_still_tells_its_version() -> None:
    note = decode_note(msgpack.packb(["a:1", "", 1, 2, 3, 4, 5, "0.1.0", 1, 1, 1]))
    assert note.version == "0.1.0"
    assert not note.build.runs_floor()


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
