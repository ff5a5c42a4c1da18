"""What a class of pydantic or msgspec may accept, as a JSON Schema.

The libraries' own schemas are too narrow for a check: they leave out conversions, other names of
fields, and validators that run first. So this reads what the library validates by. Whatever it does
not know accepts anything, and is left to the worker.
"""

from __future__ import annotations

from enum import Enum
from typing import Any

from taskq.typed.schemas import REQUIRED_ALIASES, Definitions, JsonSchema, any_of, one_of, record

_NULL: JsonSchema = {"type": "null"}
_OF_PYDANTIC: dict[str, JsonSchema] = {
    "none": _NULL,
    "bool": {"type": ["boolean", "number", "string"]},
    "uuid": {"type": "string"},
    **dict.fromkeys(
        ("int", "float"), any_of({"type": "number"}, {"type": "string", "format": "decimal"})
    ),
    **{one: {"type": ["string", "number"]} for one in ("date", "time", "datetime", "timedelta")},
}
_OF_MSGSPEC = {
    "NoneType": "null",
    "BoolType": "boolean",
    "IntType": "integer",
    "FloatType": "number",
    **dict.fromkeys(("StrType", "UUIDType", "DateType", "TimeType", "DateTimeType"), "string"),
}


def is_closed(kind: type[Enum]) -> bool:
    """Whether an Enum takes only the values of its members."""
    has_aliases = len(kind._value2member_map_) > len(kind)
    has_hook = next(one for one in kind.__mro__ if "_missing_" in vars(one)) is not Enum
    return not (has_aliases or has_hook) and type(kind).__call__ is type(Enum).__call__


def _texts(values: list[Any]) -> JsonSchema:
    """Other values than text may be converted first."""
    return one_of(values) if all(type(one) is str for one in values) else {}


class PydanticInput:
    """Reads a core schema, of which `nodes` are all parts."""

    def __init__(self, nodes: list[dict[str, Any]], definitions: Definitions) -> None:
        self._by_ref = {one["ref"]: one for one in nodes if isinstance(one.get("ref"), str)}
        self._takes_numbers = any(one.get("coerce_numbers_to_str") for one in nodes)
        self._definitions = definitions

    def of(self, node: Any) -> JsonSchema:
        """What one part accepts."""
        match node:
            case {"custom_init": True} | {"on_error": "omit" | "default"}:
                return {}
            case {"type": "model" | "dataclass" | "default" | "function-after" | "definitions"}:
                return self.of(node["schema"])
            case {"type": "definition-ref", "schema_ref": ref}:
                return self._definitions.named(ref, "Input", lambda: self.of(self._by_ref[ref]))
            case {"type": "nullable"}:
                return any_of(self.of(node["schema"]), _NULL)
            case {"type": "union"}:
                return any_of(*map(self.of, node["choices"]))
            case {"type": "tagged-union"}:
                return any_of(*map(self.of, node["choices"].values()))
            case {"type": "list" | "set" | "frozenset"}:
                return {"type": "array", "items": self.of(node.get("items_schema"))}
            case {"type": "dict"}:
                return {
                    "type": "object",
                    "additionalProperties": self.of(node.get("values_schema")),
                }
            case {"type": "model-fields"}:
                return self._record(node["fields"])
        return self._scalar(node) if isinstance(node, dict) else {}

    def _scalar(self, node: dict[str, Any]) -> JsonSchema:
        match node["type"]:
            case "str":
                return {"type": ["string", "number"] if self._takes_numbers else "string"}
            case "literal":
                return _texts(node["expected"])
            case "enum" if is_closed(node["cls"]):
                return _texts([one.value for one in node["members"]])
        return _OF_PYDANTIC.get(node["type"], {})

    def _record(self, fields: dict[str, Any]) -> JsonSchema:
        """A worker also takes a field by its own name. One with several aliases is left out."""
        aliases = {name: one.get("validation_alias", name) for name, one in fields.items()}
        names = {alias: name for name, alias in aliases.items() if isinstance(alias, str)}
        own = {alias: fields[name]["schema"] for alias, name in names.items()}
        required = [alias for alias, one in own.items() if not _has_default(one)]
        others = {alias: names[alias] for alias in required if names[alias] != alias}
        found = record({alias: self.of(one) for alias, one in own.items()}, required)
        return found | ({REQUIRED_ALIASES: others} if others else {})


def _has_default(node: dict[str, Any]) -> bool:
    return node["type"] == "default" or ("schema" in node and _has_default(node["schema"]))


def struct_input(info: Any, definitions: Definitions) -> JsonSchema:
    """What a type of `msgspec.inspect` accepts."""

    def fields() -> JsonSchema:
        schemas = {one.encode_name: struct_input(one.type, definitions) for one in info.fields}
        return record(schemas, [one.encode_name for one in info.fields if one.required])

    match kind := type(info).__name__:
        case "StructType" if not info.array_like:
            return definitions.named(("input", info.cls), "Input", fields)
        case "UnionType":
            return any_of(*(struct_input(one, definitions) for one in info.types))
        case "ListType" | "SetType" | "FrozenSetType" | "VarTupleType":
            return {"type": "array", "items": struct_input(info.item_type, definitions)}
        case "DictType":
            member = struct_input(info.value_type, definitions)
            return {"type": "object", "additionalProperties": member}
        case "LiteralType":
            return _texts(list(info.values))
    return {"type": _OF_MSGSPEC[kind]} if kind in _OF_MSGSPEC else {}
