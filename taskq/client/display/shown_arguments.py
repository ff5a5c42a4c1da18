"""The arguments of a task as text for people: `'Ann', times=2`, cut to a length."""

from __future__ import annotations

from collections.abc import Mapping

from taskq.messages import sealed
from taskq.text.call import CELERY_ID_HEADER, celery_call, written_call
from taskq.typed.codec import CONTENT_TYPE_HEADER, codec_of

# Longer ones are cut, and end in `...`: a screen or two.
ARGS_LENGTH_MAX = 1_000
_CUT = "..."


def shown_arguments(
    payload: bytes, size: int, headers: Mapping[str, str], length_max: int | None = ARGS_LENGTH_MAX
) -> str:
    """The arguments in a payload of `size` bytes, of which `payload` is the beginning. What is no
    call of a function is shown as it is: text, or else bytes."""
    if sealed.is_encrypted(headers) and (mark := sealed.shown(payload)):
        return mark
    if CELERY_ID_HEADER in headers and (call := celery_call(payload)) is not None:
        return _cut(call[0], length_max, whole=call[1])
    if len(payload) == size:
        text = _call(payload, headers)
        if text is not None:
            return _cut(text, length_max, whole=True)
    try:
        text = payload.decode()
    except UnicodeDecodeError as error:
        # The cut may go through a character.
        is_text = len(payload) < size and error.start >= len(payload) - 3
        text = payload[: error.start].decode() if is_text else repr(payload)
    return _cut(text, length_max, whole=len(payload) == size)


def _call(payload: bytes, headers: Mapping[str, str]) -> str | None:
    """As the call is written in Python; None for what is none."""
    if not payload:
        return ""
    codec = codec_of(headers.get(CONTENT_TYPE_HEADER))
    if codec is None:
        return None
    try:
        body = codec.decode(payload)
    except (ValueError, RecursionError):
        return None
    return written_call(body)


def _cut(text: str, length_max: int | None, *, whole: bool) -> str:
    if whole and (length_max is None or len(text) <= length_max):
        return text
    return (text if length_max is None else text[: length_max - len(_CUT)]) + _CUT
