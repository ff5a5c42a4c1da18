"""Reads and checks JSON on the command line: `--json-args`, and the value of a signal."""

from __future__ import annotations

import json
import os
from typing import Any

from taskq.text.spelling import is_quoted, strange_signs
from taskq.typed.codec import JSON

_OTHER_QUOTES = "“”„‘’«»"


def parse_arguments(text: str) -> list[Any] | dict[str, Any]:
    """The arguments of a call: a list, or an object with names. Raises ValueError."""
    text = text.strip("\ufeff \t\r\n\u00a0")
    if text[:1] not in ('"', "") and is_quoted(text):
        text = text[1:-1]  # cmd.exe does not remove single quotes
    if not text:
        raise ValueError("is empty; a call without arguments is []")
    values = parse_value(_as_utf8(text))
    if not isinstance(values, list | dict):
        raise ValueError("must be a list of positional arguments or an object of keyword arguments")
    return values


def parse_value(text: str, hint: str = "") -> Any:
    """Any value of JSON. Raises ValueError; `hint` replaces the advice in it."""
    try:
        value = json.loads(text, object_pairs_hook=_object)
    except json.JSONDecodeError as error:
        raise ValueError(f"not JSON: {error}{hint or _hint(text)}") from None
    except RecursionError:
        raise ValueError("is nested too deeply") from None
    if flaw := JSON.flaw(value, "the value"):
        raise ValueError(flaw)
    return value


def _as_utf8(text: str) -> str:
    """The text, if the locale hid that it is UTF-8. Python then has surrogates in the place of the
    bytes that it could not decode."""
    try:
        text.encode()
    except UnicodeEncodeError:
        try:
            return os.fsencode(text).decode()
        except UnicodeDecodeError:
            raise ValueError("is not UTF-8 text") from None
    return text


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    # Of two values with the same name, `json` would silently keep the last.
    found = dict(pairs)
    if len(found) < len(pairs):
        names = [name for name, _ in pairs]
        double = next(name for name in names if names.count(name) > 1)
        raise ValueError(f"{double!r} appears twice")
    return found


def _hint(text: str) -> str:
    for sign in text:
        if sign in _OTHER_QUOTES:
            return f'; {strange_signs(sign)} is not a JSON quote: use "'
    if '"' not in text:
        return "; strings need double quotes, and some shells remove them: write '[\"ann\"]'"
    return ""
