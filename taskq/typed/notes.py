"""Carries what a value's text does not say, such as its time zone, beside the unchanged text.

In plain data, a `Noted` string is a text with a `Note`. For any code that does not look for notes,
it is an ordinary string, so notes affect neither unique keys nor anything that is displayed.

`pack` collects the notes of some data into bytes, which the codec stores where parsers skip them.
`attach` puts them back. A note finds its string by the string's position among all strings and
keys of the data.
"""

from collections.abc import Callable, Iterable
from itertools import accumulate, chain, count, pairwise, repeat
from typing import Any, NamedTuple

import msgpack

_UNNOTED = frozenset({type(None), bool, int, float, str})


class Note(NamedTuple):
    """The facts about a value that its text omits."""

    # The kind of the value, if no annotation names it (see `unannotated.py`), or "unset" on the key
    # of a model's field (see `unset.py`). Otherwise "".
    kind: str = ""
    # The IANA name of its time zone, or "".
    zone: str = ""
    # 1 for the later of two equal times of day, when the clocks go back.
    fold: int = 0


class Noted(str):
    """A string with a note. Create it with `noted`."""

    __slots__ = ("note",)
    note: Note


NO_NOTE = Note()


def noted(text: str, note: Note) -> str:
    """Returns the text with a note, or as an ordinary string if the note is empty."""
    if note == NO_NOTE:
        return str.__str__(text)
    string = Noted(text)
    string.note = note
    return string


def note_of(data: object) -> Note:
    """Returns the note of a string, which is empty if it has none."""
    return data.note if type(data) is Noted else NO_NOTE


def has_notes(data: Any) -> bool:
    """Returns whether plain data contains a noted string."""
    kind = type(data)
    if kind is dict:
        return Noted in map(type, data) or _any_has_notes(data.values())
    if kind is list or kind is tuple:
        return _any_has_notes(data)
    return kind is Noted


def _any_has_notes(members: Any) -> bool:
    for member in members:  # noqa: SIM110 - `any` is slower, and every typed value passes here
        if type(member) not in _UNNOTED and has_notes(member):
            return True
    return False


def with_strings(data: object, convert: Callable[[str], Any]) -> Any:
    """Returns a copy of plain data with each string converted, including keys, in order."""
    if isinstance(data, str):
        return convert(data)
    if isinstance(data, dict):
        return {
            convert(key) if isinstance(key, str) else key: with_strings(member, convert)
            for key, member in data.items()
        }
    if isinstance(data, (list, tuple)):
        return [with_strings(member, convert) for member in data]
    return data


def with_noted(data: Any, convert: Callable[[Noted], Any]) -> Any:
    """Does the same as `with_strings` for only the noted strings, which is faster."""
    if type(data) is Noted:
        return convert(data)
    if isinstance(data, dict):
        return {
            convert(key) if type(key) is Noted else key: (
                member if type(member) in _UNNOTED else with_noted(member, convert)
            )
            for key, member in data.items()
        }
    if isinstance(data, (list, tuple)):
        return [with_noted(member, convert) for member in data]
    return data


def strings_of(data: object) -> list[str]:
    """Returns the strings and keys of plain data, in the order of `with_strings`."""
    strings: list[str] = []
    _collect_strings([data], strings)
    return strings


def _collect_strings(members: Iterable[object], strings: list[str]) -> None:
    for member in members:
        if isinstance(member, str):
            strings.append(member)
        elif isinstance(member, dict):
            # Most entries are scalars, so this loop handles them without a call.
            for key, value in member.items():
                if isinstance(key, str):
                    strings.append(key)
                if isinstance(value, str):
                    strings.append(value)
                elif type(value) not in _UNNOTED:
                    _collect_strings((value,), strings)
        elif isinstance(member, (list, tuple)):
            _collect_strings(member, strings)


def without_notes(data: object) -> Any:
    """Returns a copy of plain data that has only ordinary strings."""
    return with_strings(data, str.__str__)


def with_notes_of(original: object, edited: object) -> Any:
    """Returns a copy of edited data, in which each string has the note of the one it replaces.

    A member that was appended to a list takes after the list's last member.
    """
    if isinstance(edited, str):
        return noted(edited, note_of(original))
    if isinstance(edited, dict) and isinstance(original, dict):
        keys = {key: key for key in original}
        return {
            keys.get(key, key): with_notes_of(original.get(key), member)
            for key, member in edited.items()
        }
    if isinstance(edited, list) and isinstance(original, list) and original:
        originals = chain(original, repeat(original[-1]))
        return list(map(with_notes_of, originals, edited, strict=False))
    return edited


def positions_of_notes(data: object) -> dict[Note, list[int]]:
    """Returns each note in the data, with the positions of the strings that have it."""
    positions: dict[Note, list[int]] = {}
    for position, text in enumerate(strings_of(data)):
        if type(text) is Noted:
            positions.setdefault(text.note, []).append(position)
    return positions


def pack(data: object) -> bytes:
    """Encodes the notes of the data as msgpack: a list of `[kind, zone, fold, gaps]`.

    A gap is the distance from the previous string with the same note. It mostly takes one byte.
    """
    rows = [
        [*note, [later - earlier for earlier, later in pairwise([0, *positions])]]
        for note, positions in positions_of_notes(data).items()
    ]
    packed: bytes = msgpack.packb(rows)
    return packed


def attach(data: object, packed: bytes) -> Any:
    """Returns a copy of the data with the notes from `pack`. Raises ValueError if they are bad."""
    by_position: dict[int, Note] = {}
    try:
        for kind, zone, fold, gaps in msgpack.unpackb(packed):
            note = Note(str(kind), str(zone), int(fold == 1))
            by_position |= dict.fromkeys(accumulate(gaps), note)
    except TypeError, ValueError, msgpack.UnpackException:
        raise ValueError("the notes on its values are damaged") from None
    counter = count()

    def add_note(text: str) -> str:
        note = by_position.get(next(counter))
        return noted(text, note) if note else text

    return with_strings(data, add_note)
