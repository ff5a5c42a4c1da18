"""Formats the output of a task as server-sent events, for `events.py` and for the gateway.

`events.py` lists the kinds of event.
"""

import json
from typing import Any

from taskq.client.display.notation import STATE_WORDS
from taskq.client.output import Again, Follower, Item, Piece, Progress, step_fields
from taskq.text.visible import visible_json

# Appended to the cursor in the id of the `end` event.
END_SUFFIX = "-end"
_JSON = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"))


def item_event(item: Item) -> bytes:
    """Returns the event for one item of a task's output stream."""
    if isinstance(item, Piece):
        return piece_event(item, text=item)  # A piece is itself a string.
    if isinstance(item, Progress):
        return event("progress", {"done": item.done, "of": item.of})
    if isinstance(item, Again):
        return event("again", step_fields(item), item.cursor)
    return event("gap", {}, item.cursor)


def piece_event(piece: Piece, text: str) -> bytes:
    """Returns the event for a piece of output, with `text` as its content."""
    return event("piece", {"text": text, **step_fields(piece)}, piece.cursor)


def end_event(follower: Follower) -> bytes:
    """Returns the `end` event. The follower must have reached the end of the output."""
    assert follower.state is not None
    return event("end", {"state": STATE_WORDS[follower.state]}, follower.cursor + END_SUFFIX)


def event(kind: str, data: dict[str, Any], event_id: str | None = None) -> bytes:
    """Formats one event, with its data as one line of JSON."""
    id_line = "" if event_id is None else f"id: {event_id}\n"
    # `visible_json` escapes U+0085 and U+2028, which some clients treat as line breaks.
    text = f"event: {kind}\n{id_line}data: {visible_json(_JSON.encode(data))}\n\n"
    # UTF-8 cannot encode a lone surrogate. "backslashreplace" turns it into a valid JSON escape.
    return text.encode("utf-8", "backslashreplace")
