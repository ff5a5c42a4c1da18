"""Payloads and results as JSON: the value itself if it is one, else the bytes in base64.

Which it is says the task's header `content-type`, as for the functions of an app: JSON if there is
none. A value stands under `payload` or `result`, bytes under `payload_base64` or `result_base64`.
"""

from __future__ import annotations

import base64
import binascii
import json
import math
import re
from collections.abc import Mapping
from typing import Any

from taskq.app.arguments import CONTENT_TYPE_BYTES
from taskq.functions.codec import CONTENT_TYPE_HEADER, JSON, codec_of

# Half of a character, which no text on the wire may hold, can only come from such an escape.
_HALF = re.compile(rb"\\u[dD][89a-fA-F]")


def read_json(data: bytes) -> Any:
    """The value of a JSON text, strictly: each name once, finite numbers, whole characters.

    Raises ValueError."""
    try:
        value = json.loads(
            data.decode("utf-8"),
            object_pairs_hook=_object,
            parse_constant=_no_number,
            parse_float=_finite,
        )
    except json.JSONDecodeError as error:
        raise ValueError(f"not JSON: {error}") from None
    except UnicodeDecodeError:
        raise ValueError("not UTF-8") from None
    except RecursionError:
        raise ValueError("nested too deeply") from None
    if _HALF.search(data) and (flaw := JSON.flaw(value, "the value")):
        raise ValueError(flaw)
    return value


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(pairs)
    if len(found) < len(pairs):
        raise ValueError("an object has the same name twice")
    return found


def _no_number(text: str) -> Any:
    raise ValueError(f"{text} is not a valid JSON number")


def _finite(text: str) -> float:
    number = float(text)
    if not math.isfinite(number):
        raise ValueError("a number is too large")
    return number


def write_content(
    name: str, data: bytes | None, headers: Mapping[str, str], *, as_bytes: bool
) -> dict[str, Any]:
    """The property or properties for a payload or result, `name`."""
    if data is None:
        return {name: None}
    if not as_bytes:
        codec = codec_of(headers.get(CONTENT_TYPE_HEADER))
        if not data:
            return {name: None}
        try:
            if codec is JSON:
                return {name: read_json(data)}
            if codec is not None:
                value = codec.decode(data)
                if not JSON.flaw(value, ""):
                    return {name: value}
        except (ValueError, RecursionError):
            pass  # not what the header says: the bytes tell all
    return {f"{name}_base64": base64.b64encode(data).decode()}


def read_content(name: str, given: dict[str, Any]) -> bytes | None:
    """Takes a payload or result out of the properties of a request; None if there is none.

    Raises ValueError that names the property."""
    encoded = f"{name}_base64"
    if name in given and encoded in given:
        raise ValueError(f"{name}, {encoded}: give only one of them")
    if name in given:
        return write_json(given.pop(name))
    if encoded not in given:
        return None
    try:
        return base64.b64decode(given.pop(encoded), validate=True)
    except (binascii.Error, TypeError, ValueError):
        raise ValueError(f"{encoded}: must be base64") from None


def write_json(value: Any) -> bytes:
    """A value as the functions of an app read it."""
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode()


def read_payload(given: dict[str, Any], headers: dict[str, str]) -> bytes:
    """Takes the payload out of the properties of a submit: `args` and `kwargs` of a function, or a
    value, or bytes. Bytes without a type of their own get one in `headers`. Raises ValueError."""
    call = {name: given.pop(name) for name in ("args", "kwargs") if name in given}
    if call and ("payload" in given or "payload_base64" in given):
        raise ValueError("args, kwargs: cannot be combined with payload or payload_base64")
    if not isinstance(call.get("args", []), list):
        raise ValueError("args: must be an array")
    if not isinstance(call.get("kwargs", {}), dict):
        raise ValueError("kwargs: must be an object")
    if call:
        return write_json(call)
    is_bytes = "payload_base64" in given
    payload = read_content("payload", given)
    if is_bytes:
        headers.setdefault(CONTENT_TYPE_HEADER, CONTENT_TYPE_BYTES)
    return payload or b""
