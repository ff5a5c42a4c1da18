"""Builds a JSON Schema for all the input that a pydantic or msgspec class might accept.

The broker uses this schema to check arguments before a worker sees them. The libraries' own
JSON Schemas are too strict for that. They ignore type coercion, alternative field names, and
validators that preprocess the input. This module reads the libraries' validation rules instead.

An unknown rule becomes the empty schema `{}`, which accepts anything. The worker still validates
such values.
"""

from enum import Enum
from typing import Any

from taskq.typed.schemas import REQUIRED_ALIASES, Definitions, JsonSchema, any_of, one_of, record

_NULL: JsonSchema = {"type": "null"}
_NUMERIC = any_of({"type": "number"}, {"type": "string", "format": "decimal"})
# The input that each of pydantic's scalar types accepts.
_OF_PYDANTIC: dict[str, JsonSchema] = {
    "none": _NULL,
    "bool": {"type": ["boolean", "number", "string"]},
    "uuid": {"type": "string"},
    "int": _NUMERIC,
    "float": _NUMERIC,
    "date": {"type": ["string", "number"]},
    "time": {"type": ["string", "number"]},
    "datetime": {"type": ["string", "number"]},
    "timedelta": {"type": ["string", "number"]},
}
# The JSON type for each scalar type of `msgspec.inspect`.
_OF_MSGSPEC = {
    "NoneType": "null",
    "BoolType": "boolean",
    "IntType": "integer",
    "FloatType": "number",
    "StrType": "string",
    "UUIDType": "string",
    "DateType": "string",
    "TimeType": "string",
    "DateTimeType": "string",
}


def is_closed(kind: type[Enum]) -> bool:
    """Returns whether an Enum accepts only the values of its members."""
    has_aliases = len(kind._value2member_map_) > len(kind)
    hook_owner = next(base for base in kind.__mro__ if "_missing_" in vars(base))
    overrides_missing = hook_owner is not Enum
    overrides_call = type(kind).__call__ is not type(Enum).__call__
    return not (has_aliases or overrides_missing or overrides_call)


def _choices(values: list[Any]) -> JsonSchema:
    """Returns the schema for a fixed set of values.

    If any value is not a string, the schema accepts anything. The library may convert other input
    to such a value, and the schema must not reject that input.
    """
    return one_of(values) if all(type(value) is str for value in values) else {}


class PydanticInput:
    """Translates a pydantic core schema into a JSON Schema of the accepted input.

    `nodes` lists all the dicts that are nested in the core schema.
    """

    def __init__(self, nodes: list[dict[str, Any]], definitions: Definitions) -> None:
        self._by_ref = {node["ref"]: node for node in nodes if isinstance(node.get("ref"), str)}
        self._str_accepts_numbers = any(node.get("coerce_numbers_to_str") for node in nodes)
        self._definitions = definitions

    def of(self, node: Any) -> JsonSchema:
        """Returns the JSON Schema for one node of the core schema."""
        match node:
            case {"custom_init": True} | {"on_error": "omit" | "default"}:
                return {}  # A custom `__init__` or an error fallback may accept any input.
            case {"type": "model" | "dataclass" | "default" | "function-after" | "definitions"}:
                return self.of(node["schema"])  # These nodes only wrap another schema.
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
                return {"type": ["string", "number"] if self._str_accepts_numbers else "string"}
            case "literal":
                return _choices(node["expected"])
            case "enum" if is_closed(node["cls"]):
                return _choices([member.value for member in node["members"]])
        return _OF_PYDANTIC.get(node["type"], {})

    def _record(self, fields: dict[str, Any]) -> JsonSchema:
        """Returns the schema for the fields of a model, keyed by their aliases.

        A field with several aliases is not checked.
        """
        names_by_alias = {}
        for name, field in fields.items():
            alias = field.get("validation_alias", name)
            if isinstance(alias, str):
                names_by_alias[alias] = name
        nodes = {alias: fields[name]["schema"] for alias, name in names_by_alias.items()}
        required = [alias for alias, node in nodes.items() if not _has_default(node)]
        schema = record({alias: self.of(node) for alias, node in nodes.items()}, required)
        # A worker also accepts a field's own name in place of its alias.
        alternatives = {
            alias: names_by_alias[alias] for alias in required if names_by_alias[alias] != alias
        }
        if alternatives:
            schema[REQUIRED_ALIASES] = alternatives
        return schema


def _has_default(node: dict[str, Any]) -> bool:
    return node["type"] == "default" or ("schema" in node and _has_default(node["schema"]))


def struct_input(info: Any, definitions: Definitions) -> JsonSchema:
    """Returns the JSON Schema of the accepted input for a type from `msgspec.inspect`."""

    def fields() -> JsonSchema:
        schemas = {
            field.encode_name: struct_input(field.type, definitions) for field in info.fields
        }
        return record(schemas, [field.encode_name for field in info.fields if field.required])

    kind = type(info).__name__
    match kind:
        case "StructType" if not info.array_like:
            return definitions.named(("input", info.cls), "Input", fields)
        case "UnionType":
            return any_of(*(struct_input(option, definitions) for option in info.types))
        case "ListType" | "SetType" | "FrozenSetType" | "VarTupleType":
            return {"type": "array", "items": struct_input(info.item_type, definitions)}
        case "DictType":
            member = struct_input(info.value_type, definitions)
            return {"type": "object", "additionalProperties": member}
        case "LiteralType":
            return _choices(list(info.values))
    return {"type": _OF_MSGSPEC[kind]} if kind in _OF_MSGSPEC else {}
