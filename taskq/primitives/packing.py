"""The fastest msgpack that is installed, for what a node packs: records, entries and replies."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

import msgpack

# A value of each form that records have, at each size at which its encoding changes.
_FORMS = (
    [sign * 2**bits - less for sign in (1, -1) for bits in range(63) for less in (0, 1)],
    [("x" * size, bytes(size)) for size in (0, 31, 32, 255, 256, 65_535, 65_536)],
    [([0] * size, {str(-key): "é" for key in range(size)}) for size in (0, 15, 16)],
    (None, True, False, 2**63),
)


def _fastest() -> tuple[
    Callable[[Any], bytes], Callable[[bytes | memoryview], Any], type[Exception]
]:
    """msgspec comes with a node, and packs a task's head in a quarter of the time. All nodes must
    write the same bytes, so it is used only if it packs as msgpack does."""
    usual = (
        msgpack.Packer().pack,
        partial(msgpack.unpackb, strict_map_key=False),
        msgpack.UnpackException,
    )
    try:
        from msgspec import DecodeError
        from msgspec.msgpack import Decoder, Encoder
    except ImportError:
        return usual
    fast = Encoder().encode
    return (fast, Decoder().decode, DecodeError) if fast(_FORMS) == msgpack.packb(_FORMS) else usual


# For values of the forms above only, and never for bytes that a client sent.
_CODEC: Final = _fastest()
pack_array: Final = _CODEC[0]
unpack_array: Final = _CODEC[1]
# What `unpack_array` raises for bytes that are no such value.
UNPACK_ERRORS: Final = (_CODEC[2], ValueError, TypeError, OverflowError, RecursionError)
