"""JSON Schemas of shapes: the keywords that they may have, and their named parts.

A schema has two readers. Generators of clients want the usual form of a value. A node that checks a
call must accept all that a worker can read, which may be more: pydantic takes "5" for an int. Where
the two differ, the keyword `ACCEPTS` has the wider schema, and a check uses only that.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Hashable
from typing import Any

JsonSchema = dict[str, Any]

ACCEPTS = "x-taskq-accepts"
# Required fields with a second name: that name, by the first.
REQUIRED_ALIASES = "x-taskq-required-aliases"
DEFINITIONS = "#/$defs/"
# Schemas inside each other. What is deeper accepts anything. A class starts anew, by its `$ref`.
DEPTH_MAX = 16
KINDS = {
    type(None): "null",
    bool: "boolean",
    int: "integer",
    float: "number",
    str: "string",
    list: "array",
    dict: "object",
}


class Definitions:
    """The named schemas of one document, which become its `$defs`."""

    def __init__(self) -> None:
        self.by_name: dict[str, JsonSchema] = {}
        self._names: dict[Hashable, str] = {}
        # A shape was described whose data is text in JSON, and something else in msgpack.
        self.depends_on_codec = False

    def named(self, key: Hashable, title: str, make: Callable[[], JsonSchema]) -> JsonSchema:
        """A reference to the schema of `key`. That is made once, and may refer to itself."""
        if key not in self._names:
            name = re.sub(r"[^A-Za-z0-9]+", "_", title).strip("_")[:100] or "Value"
            while name in self.by_name:
                name += f"_{len(self.by_name)}"
            self._names[key], self.by_name[name] = name, {}
            self.by_name[name] = make()
        return {"$ref": DEFINITIONS + self._names[key]}

    def adopt(self, owner: Hashable, document: JsonSchema) -> JsonSchema:
        """The schema that a library has written, whose own `$defs` move here."""
        parts = document.get("$defs", {})

        def refer(name: str) -> JsonSchema:
            return self.named((owner, name), name, lambda: cleaned(parts.get(name), refer))

        return cleaned(
            parts.get(document.get("$ref", "").removeprefix(DEFINITIONS), document), refer
        )


def _same_reference(name: str) -> JsonSchema:
    return {"$ref": DEFINITIONS + name}


def cleaned(
    schema: Any,
    refer: Callable[[str], JsonSchema] = _same_reference,
    *,
    without: str = "",
    depth: int = DEPTH_MAX,
) -> JsonSchema:
    """A copy of any data with only the keywords that taskq knows, each in its valid form. So it has
    no pattern, default or example, and refers only to `$defs`. `refer` makes those references."""
    if not isinstance(schema, dict) or not depth:
        return {}

    def inner(one: Any) -> JsonSchema:
        return cleaned(one, refer, without=without, depth=depth - 1)

    found: JsonSchema = {}
    for keyword, value in schema.items():
        match "" if keyword == without else keyword, value:
            case "$ref", str() if value.startswith(DEFINITIONS):
                found |= refer(value.removeprefix(DEFINITIONS))
            case "properties", dict():
                found[keyword] = {name: inner(one) for name, one in value.items()}
            case "anyOf" | "oneOf" | "prefixItems", [_, *_]:
                found[keyword.replace("one", "any")] = list(map(inner, value))
            case "allOf", [only]:
                found |= inner(only)
            case "const", _ if is_scalar(value):
                found["enum"] = [value]
            case _, dict() if keyword in {"items", "additionalProperties", ACCEPTS} - {without}:
                found[keyword] = inner(value)
            case _ if _is_valid(keyword, value):
                found[keyword] = value
    return found


def _is_valid(keyword: str, value: Any) -> bool:
    """Whether it is a keyword that holds no schema."""
    match keyword, value:
        case "type", str():
            return value in KINDS.values()
        case "type", [_, *_]:
            return len(value) <= len(KINDS) and all(one in KINDS.values() for one in value)
        case "enum", [_, *_]:
            return all(map(is_scalar, value))
        case "required", [_, *_]:
            return all(isinstance(one, str) for one in value)
        case _, dict() if keyword == REQUIRED_ALIASES:
            return all(isinstance(one, str) for one in value.values())
        case "format" | "description" | "contentEncoding", str():
            return True
        case "minItems" | "maxItems", int():
            return type(value) is int and value >= 0
    return keyword == "additionalProperties" and isinstance(value, bool)


def is_scalar(value: Any) -> bool:
    """Whether it is a value of JSON other than an array or an object."""
    return math.isfinite(value) if type(value) is float else isinstance(value, str | int | None)


def one_of(values: list[Any]) -> JsonSchema:
    """The schema of exactly these values."""
    if not (values and all(map(is_scalar, values))):
        return {}
    kinds = {KINDS.get(type(one)) for one in values}
    return {"enum": values} | ({"type": kinds.pop()} if len(kinds) == 1 else {})


def record(fields: dict[str, JsonSchema], required: list[str]) -> JsonSchema:
    """The schema of an object, which may have further fields."""
    return {"type": "object", "properties": fields} | ({"required": required} if required else {})


def any_of(*members: JsonSchema) -> JsonSchema:
    """The schema of a union."""
    flat = [one for member in members for one in _alternatives(member)]
    distinct = [one for place, one in enumerate(flat) if one not in flat[:place]]
    return {} if {} in flat else distinct[0] if len(distinct) == 1 else {"anyOf": distinct}


def _alternatives(schema: JsonSchema) -> list[JsonSchema]:
    return schema["anyOf"] if schema.keys() == {"anyOf"} else [schema]
