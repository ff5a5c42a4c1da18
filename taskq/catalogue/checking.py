"""Checks JSON data against a schema that `cleaned` has returned.

A general validator would not do. The schema is a tenant's input, so the work must be bounded and
must pause, and formats must be read exactly as a worker reads them. In doubt a value is accepted:
the worker has the last word. No message shows a value, because arguments may be hidden.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from typing import Any

from taskq.primitives.slices import Steps
from taskq.typed.scalars import BY_FORMAT
from taskq.typed.schemas import ACCEPTS, DEFINITIONS, KINDS, REQUIRED_ALIASES, JsonSchema
from taskq.typed.shape import Mismatch

# Comparisons in one check, and schemas inside each other. The rest is not checked.
WORK_MAX = 200_000
DEPTH_MAX = 60
# Longer than any date, id or duration.
_PARSED_LENGTH_MAX = 100
_NOT_BASE64 = re.compile("[^A-Za-z0-9+/=]")
_SHOWN_LENGTH_MAX = 200
_SPELLED_COUNT_MAX = 4
# As in Python, true is an integer.
_WIDER = {"boolean": ("integer", "number"), "integer": ("number",)}


class Check:
    """The check of one request. `definitions` are the `$defs` of its schemas."""

    def __init__(self, definitions: Mapping[str, JsonSchema]) -> None:
        self._definitions = definitions
        self._work = 0

    def require(self, schema: JsonSchema, data: Any, place: str) -> Steps[None]:
        """Raises ValueError, which names the part of `place` that does not fit."""
        if flaw := (yield from self._flaw(schema, data, 0)):
            raise ValueError(f"{place}{flaw.place}: {flaw.problem}")

    def _flaw(self, schema: JsonSchema, data: Any, depth: int) -> Steps[Mismatch | None]:
        schema = schema.get(ACCEPTS, schema)
        self._work += 1 + depth // 8 + len(schema.get("enum", ())) + len(schema.get("required", ()))
        yield
        if not schema or depth > DEPTH_MAX or self._work > WORK_MAX:
            return None
        if "$ref" in schema:
            named = self._definitions.get(schema["$ref"].removeprefix(DEFINITIONS), {})
            return (yield from self._flaw(named, data, depth + 1))
        if "anyOf" in schema:
            return (yield from self._flaw_of_union(schema["anyOf"], data, depth))
        if flaw := _wrong_kind(schema, data) or _wrong_content(schema, data):
            return flaw
        for place, inner, member in _members(schema, data):
            if flaw := (yield from self._flaw(inner, member, depth + 1)):
                return Mismatch(flaw.problem, place + flaw.place)
        return None

    def _flaw_of_union(
        self, members: list[JsonSchema], data: Any, depth: int
    ) -> Steps[Mismatch | None]:
        """That of the member which the data has followed furthest."""
        flaws = []
        for member in members:
            if (flaw := (yield from self._flaw(member, data, depth + 1))) is None:
                return None
            flaws.append(flaw)
        if (deepest := max(flaws, key=lambda one: len(one.place))).place:
            return deepest
        wanted = dict.fromkeys(one.problem.removeprefix("must be ") for one in flaws)
        return Mismatch(f"must be {' or '.join(wanted)}"[:_SHOWN_LENGTH_MAX])


def _kinds_of(schema: JsonSchema) -> list[str]:
    kinds = schema.get("type", [])
    return [kinds] if isinstance(kinds, str) else kinds


def _wrong_kind(schema: JsonSchema, data: Any) -> Mismatch | None:
    if "enum" in schema:
        if data in schema["enum"]:
            return None
        return Mismatch(f"must be {' or '.join(_values_of(schema))}"[:_SHOWN_LENGTH_MAX])
    kinds, kind = _kinds_of(schema), KINDS[type(data)]
    if not kinds or any(one in kinds for one in (kind, *_WIDER.get(kind, ()))):
        return None
    words = (
        one if one == "null" else f"an {one}" if one[0] in "aio" else f"a {one}" for one in kinds
    )
    return _wrong_format(schema) or Mismatch(f"must be {' or '.join(words)}")


def _wrong_format(schema: JsonSchema) -> Mismatch | None:
    is_known = schema.get("format") in BY_FORMAT
    return Mismatch(f"must be a valid {schema['format']}") if is_known else None


def _values_of(schema: JsonSchema) -> list[str]:
    return [
        json.dumps(one[:60] if type(one) is str else one, ensure_ascii=False)
        for one in schema["enum"][:50]
    ]


def _wrong_content(schema: JsonSchema, data: Any) -> Mismatch | None:
    if isinstance(data, dict):
        others, required = schema.get(REQUIRED_ALIASES, {}), schema.get("required", ())
        missing = (name for name in required if name not in data and others.get(name) not in data)
        return next((Mismatch("is required", f".{name[:60]}") for name in missing), None)
    if isinstance(data, list):
        if len(data) < schema.get("minItems", 0):
            return Mismatch(f"must be an array of at least {schema['minItems']} items")
        if len(data) > schema.get("maxItems", len(data)):
            return Mismatch(f"must be an array of at most {schema['maxItems']} items")
    elif schema.get("contentEncoding") == "base64" and isinstance(data, str):
        if _NOT_BASE64.search(data, 0, _PARSED_LENGTH_MAX):
            return Mismatch("must be base64")
    elif (shape := BY_FORMAT.get(schema.get("format", ""))) and len(
        str(data)
    ) <= _PARSED_LENGTH_MAX:
        try:
            shape.read(data)
        except Mismatch:
            return _wrong_format(schema)
    return None


def _members(schema: JsonSchema, data: Any) -> Iterator[tuple[str, JsonSchema, Any]]:
    """The place, the schema and the data of each member."""
    if isinstance(data, list):
        first, rest = schema.get("prefixItems", ()), schema.get("items", {})
        for index, one in enumerate(data):
            yield f"[{index}]", first[index] if index < len(first) else rest, one
    elif isinstance(data, dict):
        named, rest = schema.get("properties", {}), schema.get("additionalProperties")
        for name, one in data.items():
            yield f".{name[:60]}", named.get(name, rest if isinstance(rest, dict) else {}), one


def type_text(schema: JsonSchema, definitions: Mapping[str, JsonSchema]) -> str:
    """A schema for people, much as in TypeScript. The first classes are spelled out, once."""
    spelled: set[str] = set()

    def text(one: JsonSchema) -> str:
        if "$ref" in one:
            name: str = one["$ref"].removeprefix(DEFINITIONS)
            if name in spelled or name not in definitions or len(spelled) == _SPELLED_COUNT_MAX:
                return name
            spelled.add(name)
            return text(definitions[name])
        if "anyOf" in one or "enum" in one:
            return " | ".join(_values_of(one) if "enum" in one else map(text, one["anyOf"][:20]))
        if "properties" in one:
            fields, required = list(one["properties"].items())[:50], one.get("required", ())
            pairs = (f"{key}{'' if key in required else '?'}: {text(it)}" for key, it in fields)
            return f"{{{', '.join(pairs)}}}"
        if "prefixItems" in one:
            return f"[{', '.join(map(text, one['prefixItems'][:20]))}]"
        if "items" in one:
            return f"[{text(one['items'])}, …]"
        return (
            one.get("format") or one.get("contentEncoding") or " | ".join(_kinds_of(one)) or "any"
        )

    found = text(schema)
    return found if len(found) <= 2 * _SHOWN_LENGTH_MAX else found[: 2 * _SHOWN_LENGTH_MAX] + "…"
