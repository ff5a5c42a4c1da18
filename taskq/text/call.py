"""The arguments of a task, written as in a call of Python: `4711, who='Ann'`.

Those of a Celery task come from its headers `argsrepr` and `kwargsrepr`, as in Celery's own logs.
So they do not depend on the serializer, and a caller that sets these headers decides what is shown.
"""

from __future__ import annotations

import json
import re

# Tasks with this header are messages of kombu. Its value is Celery's id of the task, if any.
CELERY_ID_HEADER = "celery-id"

# So many bytes at the beginning of a message are read. Celery cuts each text at 1,024 characters.
_READ_SIZE_MAX = 16_384
# A string of JSON, which may be cut anywhere.
_STRING = rb'": ?"((?:[^"\\]|\\u[0-9a-fA-F]{4}|\\["\\/bfnrt])*+)("?)'
_POSITIONAL = re.compile(rb'"argsrepr' + _STRING)
_NAMED = re.compile(rb'"kwargsrepr' + _STRING)
_TOKEN = re.compile(r"""'(?P<name>\w+)': |'(?:[^'\\]|\\.)*+'?|"(?:[^"\\]|\\.)*+"?|[][(){}]""")
# How the body of a task without a chain, a chord or callbacks ends.
_NO_CANVAS = b', {"callbacks": null, "errbacks": null, "chain": null, "chord": null}]'


def written_call(body: object) -> str | None:
    """The arguments in a decoded payload; None if it is not the call of a function."""
    if not isinstance(body, dict) or not body.keys() <= {"args", "kwargs"}:
        return None
    positional, named = body.get("args", []), body.get("kwargs", {})
    if not isinstance(positional, list) or not isinstance(named, dict):
        return None
    return ", ".join(
        [*map(repr, positional), *(f"{name}={value!r}" for name, value in named.items())]
    )


def celery_call(payload: bytes) -> tuple[str, bool] | None:
    """The arguments in the beginning of a message, and whether they are complete. None if the
    message does not describe them."""
    head = payload[:_READ_SIZE_MAX].partition(b"\n")[0]
    positional, named = _POSITIONAL.search(head), _NAMED.search(head)
    if positional is None:
        return None
    parts = [_positional(_text(positional)), "" if named is None else _named(_text(named))]
    is_whole = len(head) < len(payload[:_READ_SIZE_MAX]) or bool(named and named[2])
    return ", ".join(filter(None, parts)), is_whole


def celery_body(payload: bytes) -> bytes:
    """The serialized arguments, without the words that every message has."""
    body = payload.partition(b"\n")[2]
    return body.removesuffix(_NO_CANVAS) + b"]" if body.endswith(_NO_CANVAS) else body


def _text(found: re.Match[bytes]) -> str:
    text: str = json.loads(f'"{found[1].decode(errors="replace")}"', strict=False)
    return text.encode(errors="replace").decode()  # the cut may leave half a surrogate pair


def _positional(text: str) -> str:
    """`(1,)` or `[1]` as `1`."""
    if not text.startswith(("(", "[")):
        return text
    return text[1:].removesuffix(")" if text[0] == "(" else "]").removesuffix(",")


def _named(text: str) -> str:
    """`{'a': {'b': 1}}` as `a={'b': 1}`."""
    if not text.startswith("{"):
        return text
    depth = 0

    def rewritten(token: re.Match[str]) -> str:
        nonlocal depth
        depth += (token[0] in "([{") - (token[0] in ")]}")
        if depth < 0:
            return ""
        return f"{token['name']}=" if token["name"] and depth == 0 else token[0]

    return _TOKEN.sub(rewritten, text[1:])
