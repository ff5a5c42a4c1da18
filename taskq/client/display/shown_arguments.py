"""Formats the arguments in a task's payload for display, such as `'Ann', times=2`."""

from collections.abc import Mapping

from taskq.messages import sealed
from taskq.text.call import CELERY_ID_HEADER, celery_call, written_call
from taskq.typed.codec import CONTENT_TYPE_HEADER, codec_of, may_be_whole

# The default limit on the displayed text, in characters.
ARGS_LENGTH_MAX = 1_000
_ELLIPSIS = "..."
# A character has up to 4 bytes in UTF-8, so an incomplete character has up to 3.
_PARTIAL_CHARACTER_SIZE_MAX = 3


def shown_arguments(
    payload: bytes, size: int, headers: Mapping[str, str], length_max: int | None = ARGS_LENGTH_MAX
) -> str:
    """Returns a task's arguments as text, truncated to `length_max` characters.

    `payload` may be only the beginning of the real payload, whose full size is `size`. A payload
    that is not a function call is shown as plain text if possible, and otherwise as bytes.
    """
    if sealed.is_encrypted(headers):
        placeholder = sealed.shown(payload)
        if placeholder:
            return placeholder
    if CELERY_ID_HEADER in headers:
        call = celery_call(payload)
        if call is not None:
            call_text, is_whole = call
            return _truncate(call_text, length_max, whole=is_whole)
    if may_be_whole(payload, size):
        text = _format_call(payload, headers)
        if text is not None:
            return _truncate(text, length_max, whole=True)
    try:
        text = payload.decode()
    except UnicodeDecodeError as error:
        fails_at_end = error.start >= len(payload) - _PARTIAL_CHARACTER_SIZE_MAX
        if len(payload) < size and fails_at_end:
            # The payload is text that was cut off in the middle of a character.
            text = payload[: error.start].decode()
        else:
            text = repr(payload)
    return _truncate(text, length_max, whole=len(payload) == size)


def _format_call(payload: bytes, headers: Mapping[str, str]) -> str | None:
    """Returns the arguments in Python's call syntax, or None if the payload is not a call."""
    if not payload:
        return ""
    codec = codec_of(headers.get(CONTENT_TYPE_HEADER))
    if codec is None:
        return None
    try:
        body = codec.decode(payload)
    except ValueError, RecursionError:
        return None
    return written_call(body)


def _truncate(text: str, length_max: int | None, *, whole: bool) -> str:
    """Shortens text to `length_max`. Appends an ellipsis if it is too long, or is not `whole`."""
    if whole and (length_max is None or len(text) <= length_max):
        return text
    if length_max is not None:
        text = text[: length_max - len(_ELLIPSIS)]
    return text + _ELLIPSIS
