"""Selects the fastest installed msgpack library for a node's records, log entries and replies."""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

import msgpack

# Sample values for comparing two libraries. They cover the types that records contain, at the sizes
# where the encoding changes.
_POWERS_OF_TWO = [sign * 2**bits for sign in (1, -1) for bits in range(63)]
_SAMPLES = (
    # Integers at and just below each power of two.
    [power - offset for power in _POWERS_OF_TWO for offset in (0, 1)],
    # Strings and bytes.
    [("x" * size, bytes(size)) for size in (0, 31, 32, 255, 256, 65_535, 65_536)],
    # Lists and dictionaries.
    [([0] * size, {str(-key): "é" for key in range(size)}) for size in (0, 15, 16)],
    (None, True, False, 2**63),
)


def _fastest() -> tuple[
    Callable[[Any], bytes], Callable[[bytes | memoryview], Any], type[Exception]
]:
    """Returns the pack function, the unpack function and the exception type for invalid data.

    The library msgspec packs a task's record four times as fast as the library msgpack, but is not
    always installed. All nodes must write identical bytes, so msgspec is used only if both
    libraries encode the samples in the same way.
    """
    fallback = (
        msgpack.Packer().pack,
        partial(msgpack.unpackb, strict_map_key=False),
        msgpack.UnpackException,
    )
    try:
        from msgspec import DecodeError
        from msgspec.msgpack import Decoder, Encoder
    except ImportError:
        return fallback
    encode = Encoder().encode
    if encode(_SAMPLES) != msgpack.packb(_SAMPLES):
        return fallback
    return encode, Decoder().decode, DecodeError


# Use these functions only for the types in `_SAMPLES`, and never to unpack data from a client.
_CODEC: Final = _fastest()
pack_array: Final = _CODEC[0]
unpack_array: Final = _CODEC[1]
# The exceptions that `unpack_array` raises for invalid data.
UNPACK_ERRORS: Final = (_CODEC[2], ValueError, TypeError, OverflowError, RecursionError)
