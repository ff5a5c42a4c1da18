"""Carries the time zones of datetimes and times, as notes on their texts (see `notes.py`).

The text of a datetime has only its offset from UTC. With that offset alone, "the same time next
week" would be an hour off after the clocks have changed.
"""

from collections import defaultdict, deque
from collections.abc import Callable
from datetime import datetime, time, timezone
from decimal import Decimal
from functools import lru_cache
from importlib import import_module
from operator import is_
from typing import Any

from taskq.typed.difference import field_names
from taskq.typed.notes import NO_NOTE, Note, note_of, noted, strings_of, with_strings
from taskq.typed.shape import log
from taskq.warning import warn_once

Moment = datetime | time
# Precedes the name of a zone of pytz, whose arithmetic differs from that of a `ZoneInfo`.
_PYTZ = "pytz:"
_COLLECTIONS = (list, tuple, set, frozenset, deque)


def zone_note(moment: Moment) -> Note:
    """Returns the note with a value's zone and fold. It is empty if the value's text suffices."""
    zone = moment.tzinfo
    if zone is None:
        return Note(fold=1) if moment.fold else NO_NOTE
    if type(zone) is timezone:
        return NO_NOTE
    if hasattr(zone, "localize") and zone.utcoffset(None) is None:
        return Note(zone=f"{_PYTZ}{zone}")
    # `ZoneInfo` has a key, and dateutil's zones have a file.
    source = getattr(zone, "key", None) or getattr(zone, "_filename", "")
    name = source.rpartition("zoneinfo/")[2]
    is_named = name and not name.startswith("/")  # "/etc/localtime" is another zone elsewhere.
    return Note(zone=name, fold=moment.fold) if is_named else NO_NOTE


def in_zone(moment: Any, note: Note) -> Any:
    """Returns a value that was parsed from its text, with the zone and fold of its note."""
    if not note.zone:
        return moment.replace(fold=note.fold)
    is_of_pytz = note.zone.startswith(_PYTZ)
    try:
        if is_of_pytz:
            return _in_zone_of_pytz(moment, note.zone.removeprefix(_PYTZ))
        zone = _zone_named(note.zone)
    except ImportError, KeyError, ValueError, OSError:
        text = f"The time zone {note.zone!r:.60} is unknown here, so only its offset arrives."
        warn_once(log, f"{text} Install the package {'pytz' if is_of_pytz else 'tzdata'}.")
        return moment
    local = moment.replace(tzinfo=zone, fold=note.fold)
    if moment.tzinfo is None or local.utcoffset() == moment.utcoffset():
        return local
    # The sender has other rules for this zone. The instant matters more than the time of day.
    return moment.astimezone(zone) if isinstance(moment, datetime) else moment


@lru_cache
def _zone_named(name: str) -> Any:
    return import_module("zoneinfo").ZoneInfo(name)


def _in_zone_of_pytz(moment: Moment, name: str) -> Moment:
    """Returns the value in a zone of pytz, unless that would change its time of day."""
    zone = import_module("pytz").timezone(name)
    if isinstance(moment, time):
        return moment.replace(tzinfo=zone)
    local = moment.astimezone(zone)
    return local if local.utcoffset() == moment.utcoffset() else moment


def with_zone_notes(data: object, model: object) -> Any:
    """Returns the data that a library has written for a model, with the notes of its zones.

    Aliases and serializers hide which text belongs to which field. So a text belongs to the value
    that it spells, and equal texts are taken in order.
    """
    notes: defaultdict[str, deque[Note]] = defaultdict(deque)

    def record(moment: Moment) -> Moment:
        notes[moment.isoformat()].append(zone_note(moment))
        return moment

    def add_note(text: str) -> str:
        waiting = notes.get(_standard_text(text)) if ":" in text else None
        return noted(text, waiting.popleft()) if waiting else text

    _with_moments(model, record)
    has_zones = any(note != NO_NOTE for waiting in notes.values() for note in waiting)
    return with_strings(data, add_note) if has_zones else data


def with_all_zone_notes(data: list[Any], models: list[Any], moments: list[Moment]) -> Any:
    """Works like `with_zone_notes` for many models, given all their datetimes and times."""
    samples = {(id(moment.tzinfo), moment.fold): moment for moment in moments}
    notes = {key: zone_note(moment) for key, moment in samples.items()}
    if set(notes.values()) <= {NO_NOTE}:
        return data
    pairs = {(moment.isoformat(), notes[id(moment.tzinfo), moment.fold]) for moment in moments}
    note_by_text = dict(pairs)
    if len(note_by_text) < len(pairs):  # Equal texts have different notes, so their order matters.
        return list(map(with_zone_notes, data, models, strict=True))

    def add_note(text: str) -> str:
        if ":" not in text:
            return text
        note = note_by_text.get(text) or note_by_text.get(_standard_text(text))
        return text if note is None else noted(text, note)

    return with_strings(data, add_note)


def with_zones(model: object, data: object) -> Any:
    """Returns a model that a library has just read from `data`, with the zones of the notes."""
    notes: defaultdict[str, deque[Note]] = defaultdict(deque)
    for text in strings_of(data):
        if ":" in text:
            notes[_standard_text(text)].append(note_of(text))

    def add_zone(moment: Moment) -> Any:
        waiting = notes.get(moment.isoformat())
        note = waiting.popleft() if waiting else NO_NOTE
        return in_zone(moment, note) if note.zone or note.fold else moment

    return _with_moments(model, add_zone)


def _standard_text(text: str) -> str:
    """Returns the `isoformat` of the datetime or time that a text spells, or else ""."""
    for kind in (datetime, time):
        try:
            return kind.fromisoformat(text).isoformat()
        except ValueError:
            continue
    return ""


def _with_moments(value: Any, convert: Callable[[Any], Any], owners: tuple[int, ...] = ()) -> Any:
    """Converts the datetimes and times in a value. Objects with fields are changed in place.

    `owners` are the ids of the objects around the value. An excluded field may refer back to one.
    """
    if isinstance(value, (datetime, time)):
        return convert(value)
    if isinstance(value, (str, int, float, Decimal)) or id(value) in owners:
        return value
    owners = (*owners, id(value))
    if isinstance(value, (dict, *_COLLECTIONS)):
        old = list(value.items() if isinstance(value, dict) else value)
        new = [_with_moments(part, convert, owners) for part in old]
        return value if all(map(is_, old, new, strict=True)) else _rebuilt(value, new)
    for name in field_names(value) or ():
        part = getattr(value, name, None)
        converted = _with_moments(part, convert, owners)
        if converted is not part:
            object.__setattr__(value, name, converted)  # This also works for a frozen class.
    return value


def _rebuilt(collection: Any, parts: list[Any]) -> Any:
    """Returns a collection of the same class with other members, or with other dict entries."""
    if isinstance(collection, dict):
        collection.clear()
        for key, member in parts:
            collection[key] = member
        return collection
    return getattr(collection, "_make", type(collection))(parts)  # A named tuple has `_make`.
