"""Formats a task's arguments for display, as in a Python call: `4711, who='Ann'`.

The payload of a Celery task is one line of JSON with its headers, followed by its body. As in
Celery's own logs, the arguments are taken from the headers `argsrepr` and `kwargsrepr`. This works
with any serializer, and respects any text that the task's sender has put in those headers.
"""

import json
import re

# Every task sent through kombu, Celery's messaging library, has this header. Its value is the
# Celery task id, if there is one.
CELERY_ID_HEADER = "celery-id"

# Only this many bytes of a payload are read. Celery truncates each header to 1,024 characters.
_READ_SIZE_MAX = 16_384
# Matches the `": "VALUE"` that follows the name of a JSON key. Group 1 is VALUE. Group 2 is the
# closing quote, which is missing if the payload was truncated.
_STRING = rb'": ?"((?:[^"\\]|\\u[0-9a-fA-F]{4}|\\["\\/bfnrt])*+)("?)'
_POSITIONAL = re.compile(rb'"argsrepr' + _STRING)
_NAMED = re.compile(rb'"kwargsrepr' + _STRING)
# Matches a key, a string or a bracket in the `repr` of a dictionary.
_TOKEN = re.compile(r"""'(?P<name>\w+)': |'(?:[^'\\]|\\.)*+'?|"(?:[^"\\]|\\.)*+"?|[][(){}]""")
# The end of the body of every Celery task that has no chain, chord or callbacks.
_NO_CANVAS = b', {"callbacks": null, "errbacks": null, "chain": null, "chord": null}]'


def written_call(body: object) -> str | None:
    """Formats the arguments in a decoded payload. Returns None if it is not a function call."""
    if not isinstance(body, dict) or not body.keys() <= {"args", "kwargs"}:
        return None
    positional = body.get("args", [])
    named = body.get("kwargs", {})
    if not isinstance(positional, list) or not isinstance(named, dict):
        return None
    parts = [repr(value) for value in positional]
    parts += [f"{name}={value!r}" for name, value in named.items()]
    return ", ".join(parts)


def celery_call(payload: bytes) -> tuple[str, bool] | None:
    """Formats the arguments in a Celery payload, which may be truncated.

    Returns the text and whether it is complete, or None if the `argsrepr` header is missing.
    """
    headers, newline, _ = payload[:_READ_SIZE_MAX].partition(b"\n")
    positional = _POSITIONAL.search(headers)
    named = _NAMED.search(headers)
    if positional is None:
        return None
    parts = [_format_positional(_decode_string(positional))]
    # The text is complete if the whole line of headers is present, or at least all of `kwargsrepr`.
    is_complete = bool(newline)
    if named is not None:
        parts.append(_format_named(_decode_string(named)))
        has_closing_quote = bool(named[2])
        is_complete = is_complete or has_closing_quote
    return ", ".join(filter(None, parts)), is_complete


def celery_body(payload: bytes) -> bytes:
    """Returns the body of a Celery payload, without the standard `_NO_CANVAS` ending."""
    body = payload.partition(b"\n")[2]
    if body.endswith(_NO_CANVAS):
        return body.removesuffix(_NO_CANVAS) + b"]"  # The suffix included the closing bracket.
    return body


def _decode_string(match: re.Match[bytes]) -> str:
    """Decodes the JSON string that `_STRING` has matched."""
    content = match[1].decode(errors="replace")
    text: str = json.loads(f'"{content}"', strict=False)
    return text.encode(errors="replace").decode()  # truncation may leave half a surrogate pair


def _format_positional(text: str) -> str:
    """Removes the enclosing brackets, so that `(1,)` and `[1]` become `1`."""
    if not text.startswith(("(", "[")):
        return text
    closing_bracket = ")" if text[0] == "(" else "]"
    return text[1:].removesuffix(closing_bracket).removesuffix(",")


def _format_named(text: str) -> str:
    """Rewrites a dictionary as keyword arguments: `{'a': {'b': 1}}` becomes `a={'b': 1}`."""
    if not text.startswith("{"):
        return text
    depth = 0  # the number of open brackets inside the outer dictionary

    def rewritten(token: re.Match[str]) -> str:
        nonlocal depth
        if token[0] in "([{":
            depth += 1
        elif token[0] in ")]}":
            depth -= 1
        if depth < 0:
            return ""  # the closing brace of the outer dictionary
        if token["name"] and depth == 0:
            return f"{token['name']}="
        return token[0]

    return _TOKEN.sub(rewritten, text[1:])
