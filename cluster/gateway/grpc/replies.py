"""Makes replies fit into the 4 MiB that gRPC clients accept by default. Pure.

A claim gives back the tasks that do not fit, and a listing is asked again for a shorter page
(`calls.py`). In any other reply the longest error texts are cut. Payloads, results and values are
never cut, so a single one above the limit needs a client with a higher limit.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from google.protobuf.message import Message

from taskq.limits import KIB, MIB

MESSAGE_SIZE_MAX = 4 * MIB
# For the other fields of a reply with a list, such as its cursor.
_MARGIN = 16 * KIB
# The tag and the length of an item.
_ITEM_HEAD_SIZE = 6
CUT_MARK = "\n[... cut to fit a gRPC message ...]\n"
# No text is cut to fewer characters. Names and ids are shorter.
_TEXT_LENGTH_MIN = 512
# Fields with text for people.
_TEXT_FIELDS = frozenset({"error", "message", "reason"})


def fitting_count(message: Message) -> int:
    """How many items of the longest list in a reply fit into a message; at least one."""
    lists = [value for _, value in message.ListFields() if _is_list(value)]
    room, count = MESSAGE_SIZE_MAX - _MARGIN, 0
    for item in max(lists, key=len, default=()):
        room -= item.ByteSize() + _ITEM_HEAD_SIZE
        if room < 0:
            break
        count += 1
    return max(count, 1)


def with_cut_texts(message: Message) -> bytes:
    """The encoded message, with its error texts cut as far as it takes to fit. They stay whole if
    cutting would not be enough."""
    whole = message.SerializeToString()
    texts = [(owner, name, getattr(owner, name)) for owner, name in _texts_in(message)]
    length = max((len(text) for *_, text in texts), default=0)
    data = whole
    while len(data) > MESSAGE_SIZE_MAX:
        if length <= _TEXT_LENGTH_MIN:
            return whole
        length = max(length // 2, _TEXT_LENGTH_MIN)
        for owner, name, text in texts:
            if len(text) > length + len(CUT_MARK):
                # The end of a traceback names the error.
                setattr(owner, name, text[: length // 2] + CUT_MARK + text[-length // 2 :])
        data = message.SerializeToString()
    return data


def _texts_in(message: Message) -> Iterator[tuple[Message, str]]:
    for field, value in message.ListFields():
        if isinstance(value, str) and field.name in _TEXT_FIELDS:
            yield message, field.name
        elif isinstance(value, Message):
            yield from _texts_in(value)
        elif _is_list(value):
            for item in value:
                yield from _texts_in(item)


def _is_list(value: Any) -> bool:
    """Whether a field's value is a list of messages: only those have `add`."""
    return not isinstance(value, Message) and hasattr(value, "add")
