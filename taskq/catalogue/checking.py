"""Validates JSON arguments against the JSON Schema that a worker has published for a function.

Schemas must first pass through `taskq.typed.schemas.cleaned`. A general JSON Schema library is not
used, for three reasons:

- The schema is untrusted, so the work must be bounded.
- Validation must not block the event loop. The methods here are generators (`Steps`), and the
  caller can pause at each `yield`.
- Formats such as dates must be parsed exactly as a worker parses them.

If a value cannot be checked completely, it is accepted, because the worker validates it again.
Error messages never quote a value, because arguments may be confidential.
"""

import json
import re
from collections.abc import Iterator, Mapping
from typing import Any

from taskq.primitives.slices import Steps
from taskq.typed.scalars import BY_FORMAT
from taskq.typed.schemas import ACCEPTS, DEFINITIONS, KINDS, REQUIRED_ALIASES, JsonSchema
from taskq.typed.shape import Mismatch

# Limits on the number of comparisons in one check, and on the nesting of schemas. Data beyond these
# limits is accepted without validation.
WORK_MAX = 200_000
DEPTH_MAX = 60
# Deeply nested comparisons count more towards `WORK_MAX`. A comparison counts once at depths 0 to
# 7, twice at depths 8 to 15, and so on.
_LEVELS_PER_COMPARISON = 8
# At most this many characters of a string are checked. Dates, ids and durations are all shorter.
_PARSED_LENGTH_MAX = 100
_NOT_BASE64 = re.compile("[^A-Za-z0-9+/=]")
# Maps a JSON type to the other schema types that accept its values.
_WIDER = {"integer": ("number",)}

# Limits that keep error messages and descriptions of types short.
NAME_LENGTH_MAX = 60  # characters of a name or an enum value
_SHOWN_LENGTH_MAX = 200  # characters of an error message
_TYPE_LENGTH_MAX = 400  # characters of a type's description
_FIELD_COUNT_MAX = 50  # fields of an object, or values of an enum
_MEMBER_COUNT_MAX = 20  # alternatives of a union, or items of a tuple
_EXPANDED_COUNT_MAX = 4  # classes whose fields are shown


class Check:
    """Validates the values of one request, which share one work limit.

    `definitions` holds the named schemas (`$defs`) to which `$ref` can refer.
    """

    def __init__(self, definitions: Mapping[str, JsonSchema]) -> None:
        self._definitions = definitions
        self._work = 0

    def require(self, schema: JsonSchema, data: object, place: str) -> Steps[None]:
        """Raises ValueError if `data` does not match `schema`.

        `place` is the name for `data` in the error message, such as the name of an argument.
        """
        flaw = yield from self._flaw(schema, data, depth=0)
        if flaw:
            raise ValueError(f"{place}{flaw.place}: {flaw.problem}")

    def _flaw(self, schema: JsonSchema, data: object, depth: int) -> Steps[Mismatch | None]:
        """Returns the first mismatch between `data` and `schema`, or None."""
        # A worker may accept more values than a schema describes. Such a schema contains a second,
        # more lenient schema under the keyword `ACCEPTS`, which is used instead.
        schema = schema.get(ACCEPTS, schema)
        self._work += 1 + depth // _LEVELS_PER_COMPARISON
        # Each enum value and each required field may need a comparison of its own.
        self._work += len(schema.get("enum", ())) + len(schema.get("required", ()))
        yield
        if not schema or depth > DEPTH_MAX or self._work > WORK_MAX:
            return None
        if "$ref" in schema:
            named = self._definitions.get(schema["$ref"].removeprefix(DEFINITIONS), {})
            return (yield from self._flaw(named, data, depth + 1))
        if "anyOf" in schema:
            return (yield from self._flaw_of_union(schema["anyOf"], data, depth))
        flaw = _wrong_kind(schema, data) or _wrong_content(schema, data)
        if flaw:
            return flaw
        for place, member_schema, member in _members(schema, data):
            flaw = yield from self._flaw(member_schema, member, depth + 1)
            if flaw:
                return Mismatch(flaw.problem, place + flaw.place)
        return None

    def _flaw_of_union(
        self, alternatives: list[JsonSchema], data: object, depth: int
    ) -> Steps[Mismatch | None]:
        """Returns None if `data` matches any alternative of a union.

        Otherwise it returns the mismatch that lies deepest in the data. If all alternatives fail at
        the top level, it returns a mismatch that lists them.
        """
        flaws = []
        for alternative in alternatives:
            flaw = yield from self._flaw(alternative, data, depth + 1)
            if flaw is None:
                return None
            flaws.append(flaw)
        # `place` is a path such as ".items[0]", and is empty for a mismatch at the top level.
        deepest = max(flaws, key=lambda flaw: len(flaw.place))
        if deepest.place:
            return deepest
        wanted = dict.fromkeys(flaw.problem.removeprefix("must be ") for flaw in flaws)
        return Mismatch(f"must be {' or '.join(wanted)}"[:_SHOWN_LENGTH_MAX])


def _kinds_of(schema: JsonSchema) -> list[str]:
    """Returns the JSON types that a schema allows. An empty list allows all types."""
    kinds = schema.get("type", [])
    return [kinds] if isinstance(kinds, str) else kinds


def _wrong_kind(schema: JsonSchema, data: object) -> Mismatch | None:
    """Checks the keywords `enum` and `type`. Returns the mismatch, if any."""
    if "enum" in schema:
        if any(_is_same(data, value) for value in schema["enum"]):
            return None
        return Mismatch(f"must be {' or '.join(_values_of(schema))}"[:_SHOWN_LENGTH_MAX])
    allowed_kinds = _kinds_of(schema)
    data_kind = KINDS[type(data)]
    matching_kinds = (data_kind, *_WIDER.get(data_kind, ()))
    if not allowed_kinds or any(kind in allowed_kinds for kind in matching_kinds):
        return None
    alternatives = map(_with_article, allowed_kinds)
    # Name the format if there is one: "must be a valid date" helps more than "must be a string".
    return _format_mismatch(schema) or Mismatch(f"must be {' or '.join(alternatives)}")


def _is_same(data: object, value: object) -> bool:
    """Compares as JSON does, in which `true` is not 1."""
    return data == value and isinstance(data, bool) == isinstance(value, bool)


def _with_article(kind: str) -> str:
    """Returns a JSON type's name for use in a sentence, such as "an array"."""
    if kind == "null":
        return kind
    article = "an" if kind[0] in "aio" else "a"
    return f"{article} {kind}"


def _format_mismatch(schema: JsonSchema) -> Mismatch | None:
    """Returns a mismatch that names the schema's format, or None if it has no known format."""
    if schema.get("format") in BY_FORMAT:
        return Mismatch(f"must be a valid {schema['format']}")
    return None


def _values_of(schema: JsonSchema) -> list[str]:
    """Returns the values of an enum as JSON texts, shortened for display."""
    texts = []
    for value in schema["enum"][:_FIELD_COUNT_MAX]:
        shortened = value[:NAME_LENGTH_MAX] if type(value) is str else value
        texts.append(json.dumps(shortened, ensure_ascii=False))
    return texts


def _wrong_content(schema: JsonSchema, data: object) -> Mismatch | None:
    """Checks required fields, array lengths and formats. Returns the mismatch, if any."""
    if isinstance(data, dict):
        # This maps the name of a required field to another name that is also accepted.
        aliases = schema.get(REQUIRED_ALIASES, {})
        for name in schema.get("required", ()):
            is_present = name in data or aliases.get(name) in data
            if not is_present:
                return Mismatch("is required", f".{name[:NAME_LENGTH_MAX]}")
    elif isinstance(data, list):
        if len(data) < schema.get("minItems", 0):
            return Mismatch(f"must be an array of at least {schema['minItems']} items")
        if len(data) > schema.get("maxItems", len(data)):
            return Mismatch(f"must be an array of at most {schema['maxItems']} items")
    elif schema.get("contentEncoding") == "base64" and isinstance(data, str):
        if _NOT_BASE64.search(data, endpos=_PARSED_LENGTH_MAX):
            return Mismatch("must be base64")
    else:
        parser = BY_FORMAT.get(schema.get("format", ""))
        if parser and len(str(data)) <= _PARSED_LENGTH_MAX:
            try:
                parser.read(data)
            except Mismatch:
                return _format_mismatch(schema)
    return None


def _members(schema: JsonSchema, data: object) -> Iterator[tuple[str, JsonSchema, Any]]:
    """Yields the path, the schema and the value of each member of an array or object."""
    if isinstance(data, list):
        prefix_schemas = schema.get("prefixItems", ())
        default_schema = schema.get("items", {})
        for index, value in enumerate(data):
            item_schema = prefix_schemas[index] if index < len(prefix_schemas) else default_schema
            yield f"[{index}]", item_schema, value
    elif isinstance(data, dict):
        properties = schema.get("properties", {})
        default_schema = schema.get("additionalProperties")
        if not isinstance(default_schema, dict):
            default_schema = {}
        for name, value in data.items():
            yield f".{name[:NAME_LENGTH_MAX]}", properties.get(name, default_schema), value


def type_text(schema: JsonSchema, definitions: Mapping[str, JsonSchema]) -> str:
    """Describes a schema in a notation like TypeScript's, such as `{id: integer, note?: string}`.

    A `$ref` refers to a named type, such as a dataclass. The first few named types are spelled out,
    each at its first occurrence. All other references show only the type's name.
    """
    expanded: set[str] = set()

    def describe(node: JsonSchema) -> str:
        if "$ref" in node:
            name: str = node["$ref"].removeprefix(DEFINITIONS)
            if name in expanded or name not in definitions or len(expanded) == _EXPANDED_COUNT_MAX:
                return name
            expanded.add(name)
            return describe(definitions[name])
        if "enum" in node:
            return " | ".join(_values_of(node))
        if "anyOf" in node:
            return " | ".join(map(describe, node["anyOf"][:_MEMBER_COUNT_MAX]))
        if "properties" in node:
            fields = []
            for key, field_schema in list(node["properties"].items())[:_FIELD_COUNT_MAX]:
                optional_mark = "" if key in node.get("required", ()) else "?"
                fields.append(f"{key}{optional_mark}: {describe(field_schema)}")
            return "{" + ", ".join(fields) + "}"
        if "prefixItems" in node:
            members = map(describe, node["prefixItems"][:_MEMBER_COUNT_MAX])
            return f"[{', '.join(members)}]"
        if "items" in node:
            return f"[{describe(node['items'])}, …]"
        format_name = node.get("format") or node.get("contentEncoding")
        return format_name or " | ".join(_kinds_of(node)) or "any"

    text = describe(schema)
    if len(text) > _TYPE_LENGTH_MAX:
        return text[:_TYPE_LENGTH_MAX] + "…"
    return text
