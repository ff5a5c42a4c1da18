"""Builds and sanitizes the JSON Schemas that describe the arguments and results of tasks.

A schema has two uses. Client generators need the usual form of a value. A node that validates a
call must accept everything that a worker can read, which may be more. For example, pydantic accepts
"5" for an int. Where the two differ, the custom keyword `ACCEPTS` holds the wider schema, and
validation uses only that schema.
"""

import math
import re
from collections.abc import Callable, Hashable
from typing import Any

from taskq.typed.notes import Noted

JsonSchema = dict[str, Any]

ACCEPTS = "x-taskq-accepts"
# This custom keyword maps the name of a required field to another name that is also accepted.
REQUIRED_ALIASES = "x-taskq-required-aliases"
DEFINITIONS = "#/$defs/"
# A schema that is nested more deeply than this is replaced by `{}`, which accepts anything. The
# count restarts at each `$ref`.
DEPTH_MAX = 16
_NAME_LENGTH_MAX = 100
# The JSON Schema type for each Python type.
KINDS = {
    type(None): "null",
    bool: "boolean",
    int: "integer",
    float: "number",
    str: "string",
    Noted: "string",
    list: "array",
    dict: "object",
}


class Definitions:
    """Collects the named schemas of one document, which become its `$defs`."""

    def __init__(self) -> None:
        self.by_name: dict[str, JsonSchema] = {}
        self._names: dict[Hashable, str] = {}
        # Whether the document describes a value that is a string in JSON but not in msgpack.
        self.depends_on_codec = False

    def named(self, key: Hashable, title: str, make: Callable[[], JsonSchema]) -> JsonSchema:
        """Returns a `$ref` to the schema that `key` identifies.

        On the first call for a key, `make` builds the schema, and it gets a unique name based on
        `title`.
        """
        if key not in self._names:
            name = re.sub(r"[^A-Za-z0-9]+", "_", title).strip("_")[:_NAME_LENGTH_MAX] or "Value"
            while name in self.by_name:
                name += f"_{len(self.by_name)}"
            # Reserve the name before calling `make`, because the schema may refer to itself.
            self._names[key] = name
            self.by_name[name] = {}
            self.by_name[name] = make()
        return {"$ref": DEFINITIONS + self._names[key]}

    def adopt(self, owner: Hashable, document: JsonSchema) -> JsonSchema:
        """Returns a sanitized copy of a library's schema, and takes over the `$defs` that it uses.

        `owner` identifies the document, to keep its definitions apart from those of other
        documents.
        """
        parts = document.get("$defs", {})

        def refer(name: str) -> JsonSchema:
            return self.named((owner, name), name, lambda: cleaned(parts.get(name), refer))

        # The document may be just a reference to one of its own definitions.
        root_name = document.get("$ref", "").removeprefix(DEFINITIONS)
        return cleaned(parts.get(root_name, document), refer)


def _same_reference(name: str) -> JsonSchema:
    return {"$ref": DEFINITIONS + name}


def cleaned(
    schema: object,
    refer: Callable[[str], JsonSchema] = _same_reference,
    *,
    without: str = "",
    depth: int = DEPTH_MAX,
) -> JsonSchema:
    """Returns a copy of an untrusted schema with only the valid keywords that taskq supports.

    Patterns, defaults, examples and references outside `$defs` are dropped.

    - `refer`: returns the reference to use for the name of a definition.
    - `without`: another keyword to drop.
    - `depth`: how many levels of nested schemas to keep.
    """
    if not isinstance(schema, dict) or not depth:
        return {}

    def clean_child(child: object) -> JsonSchema:
        return cleaned(child, refer, without=without, depth=depth - 1)

    result: JsonSchema = {}
    for keyword, value in schema.items():
        # Replace the keyword to drop with "", so that the cases with literal keywords ignore it.
        kept_keyword = "" if keyword == without else keyword
        # In these patterns, `[_, *_]` matches a list that is not empty.
        match kept_keyword, value:
            case "$ref", str() if value.startswith(DEFINITIONS):
                result |= refer(value.removeprefix(DEFINITIONS))
            case "properties", dict():
                result[keyword] = {name: clean_child(child) for name, child in value.items()}
            case "anyOf" | "oneOf", [_, *_]:
                result["anyOf"] = list(map(clean_child, value))
            case "prefixItems", [_, *_]:
                result[keyword] = list(map(clean_child, value))
            case "allOf", [only]:
                result |= clean_child(only)
            case "const", _ if is_scalar(value):
                result["enum"] = [value]
            case _, dict() if keyword in {"items", "additionalProperties", ACCEPTS} - {without}:
                result[keyword] = clean_child(value)
            case _ if _is_valid(keyword, value):
                result[keyword] = value
    return result


def _is_valid(keyword: str, value: object) -> bool:
    """Returns whether a keyword without nested schemas is supported and has a valid value."""
    match keyword, value:
        case "type", str():
            return value in KINDS.values()
        case "type", [_, *_]:
            return len(value) <= len(KINDS) and all(name in KINDS.values() for name in value)
        case "enum", [_, *_]:
            return all(map(is_scalar, value))
        case "required", [_, *_]:
            return all(isinstance(name, str) for name in value)
        case _, dict() if keyword == REQUIRED_ALIASES:
            return all(isinstance(name, str) for name in value.values())
        case "format" | "description" | "contentEncoding", str():
            return True
        case "minItems" | "maxItems", int():
            return type(value) is int and value >= 0
    return keyword == "additionalProperties" and isinstance(value, bool)


def is_scalar(value: object) -> bool:
    """Returns whether a value is valid in JSON, and is neither an array nor an object."""
    if type(value) is float:
        return math.isfinite(value)
    return isinstance(value, str | int | None)


def one_of(values: list[Any]) -> JsonSchema:
    """Returns a schema that allows exactly these values, or `{}` if any is not a scalar."""
    if not (values and all(map(is_scalar, values))):
        return {}
    schema: JsonSchema = {"enum": values}
    kinds = {KINDS.get(type(value)) for value in values}
    if len(kinds) == 1:
        schema["type"] = kinds.pop()
    return schema


def record(fields: dict[str, JsonSchema], required: list[str]) -> JsonSchema:
    """Returns the schema of an object with these fields. Additional fields are allowed."""
    schema: JsonSchema = {"type": "object", "properties": fields}
    if required:
        schema["required"] = required
    return schema


def any_of(*members: JsonSchema) -> JsonSchema:
    """Returns the schema of a union. Nested unions are flattened, and duplicates are removed."""
    distinct = []
    for member in members:
        for alternative in _alternatives(member):
            if alternative not in distinct:
                distinct.append(alternative)
    if {} in distinct:
        return {}  # One member accepts anything, so the union does, too.
    if len(distinct) == 1:
        return distinct[0]
    return {"anyOf": distinct}


def _alternatives(schema: JsonSchema) -> list[JsonSchema]:
    return schema["anyOf"] if schema.keys() == {"anyOf"} else [schema]
