"""Parses JSON from the command line, for `--json-args` and for the value of `taskq signal`."""

import json
import os
from typing import Any

from taskq.text.spelling import is_quoted, strange_signs
from taskq.typed.codec import JSON

_TYPOGRAPHIC_QUOTES = "“”„‘’«»"


def parse_arguments(text: str) -> list[Any] | dict[str, Any]:
    """Parses a JSON list of positional arguments, or a JSON object of keyword arguments.

    Raises ValueError for any other input.
    """
    # Pasted text may be surrounded by a byte order mark or by non-breaking spaces.
    text = text.strip("\ufeff \t\r\n\u00a0")
    # Windows' cmd.exe passes '[1, 2]' to the program with its single quotes, so remove them. Double
    # quotes are kept, because they are JSON syntax.
    if text and not text.startswith('"') and is_quoted(text):
        text = text[1:-1]
    if not text:
        raise ValueError("is empty; a call without arguments is []")
    values = parse_value(_as_utf8(text))
    if not isinstance(values, list | dict):
        raise ValueError("must be a list of positional arguments or an object of keyword arguments")
    return values


def parse_value(text: str, hint: str = "") -> object:
    """Parses any JSON value, and raises ValueError if it is invalid.

    If `hint` is given, it is appended to a syntax error instead of the default advice about quotes.
    """
    try:
        value = json.loads(text, object_pairs_hook=_dict_without_duplicates)
    except json.JSONDecodeError as error:
        raise ValueError(f"not JSON: {error}{hint or _quoting_hint(text)}") from None
    except RecursionError:
        raise ValueError("is nested too deeply") from None
    # `json.loads` accepts some values that taskq cannot encode. `flaw` describes the first of them.
    flaw = JSON.flaw(value, "the value")
    if flaw:
        raise ValueError(flaw)
    return value


def _as_utf8(text: str) -> str:
    """Decodes a command-line argument again as UTF-8, if the locale's encoding could not decode it.

    Python represents the bytes that it could not decode as surrogates, which make `encode` fail.
    """
    try:
        text.encode()
    except UnicodeEncodeError:
        try:
            return os.fsencode(text).decode()
        except UnicodeDecodeError:
            raise ValueError("is not UTF-8 text") from None
    return text


def _dict_without_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Builds a JSON object, and rejects duplicate keys, which `json` would silently accept."""
    members = dict(pairs)
    if len(members) < len(pairs):
        names = [name for name, _ in pairs]
        duplicate = next(name for name in names if names.count(name) > 1)
        raise ValueError(f"{duplicate!r} appears twice")
    return members


def _quoting_hint(text: str) -> str:
    for character in text:
        if character in _TYPOGRAPHIC_QUOTES:
            return f'; {strange_signs(character)} is not a JSON quote: use "'
    if '"' not in text:
        return "; strings need double quotes, and some shells remove them: write '[\"ann\"]'"
    return ""
