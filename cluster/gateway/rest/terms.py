"""The terms of a task in JSON. On the wire they are a map of strings. Here they have types, and the
names and meanings of their options."""

from __future__ import annotations

import re
from collections.abc import Container, Mapping
from typing import Annotated, Any, NamedTuple

from cluster.gateway.rest.fields import fields_of
from taskq.client.notation import REST, name_in
from taskq.client.options import OPTION_OF_TERM, OPTIONS
from taskq.commands import SubmitTask
from taskq.fields import JsonName, ListOf, Maybe
from taskq.terms import RULES, Terms, read_tags, read_terms, write_tags, write_terms

# The field of messages that holds them.
TERMS = "terms"
# The name of an option in Python -> that of its field in JSON, where they differ.
ALIASES = {
    name: field
    for name, one in OPTIONS.items()
    if (wire := OPTIONS[one.alias_of or name].wire) in SubmitTask._fields
    and (field := name_in(REST, SubmitTask, wire)) != name
}

_HINTS = [
    (term, Annotated[Any, Maybe(rule.kind), JsonName(OPTION_OF_TERM[term])])
    for term, rule in RULES.items()
]
_Typed = NamedTuple("_Typed", _HINTS)  # type: ignore[misc]
_LISTS = [term for term, rule in RULES.items() if isinstance(rule.kind, ListOf)]

TERM_FIELDS = {field.name: field for field in fields_of(_Typed, frozenset(RULES))}
TERM_SCHEMAS = {
    name: {**field.form.schema, "description": OPTIONS[name].meaning}
    for name, field in TERM_FIELDS.items()
}


def rename_aliases(given: dict[str, Any], fields: Container[str]) -> None:
    """Gives the properties of a request the names of their `fields`. Raises ValueError."""
    for alias, name in ALIASES.items():
        if name in fields and (value := given.pop(alias, None)) is not None:
            if name in given:
                raise ValueError(f"{alias}: is another name for {name}; pass only one of them")
            given[name] = value


def take_terms(given: dict[str, Any]) -> dict[str, str]:
    """Takes the terms out of the properties of a request. Raises ValueError that names one."""
    if TERM_FIELDS.keys().isdisjoint(given):
        return {}
    values = {one.field: one.read(given.pop(name, None)) for name, one in TERM_FIELDS.items()}
    values |= {term: write_tags(values[term] or ()) for term in _LISTS}
    written = write_terms(Terms(**values))
    try:
        read_terms(written)
    except ValueError as error:
        raise ValueError(re.sub(r"(_wall)?_ms\b", "", str(error))) from None
    return written


def shown_terms(written: Mapping[str, str]) -> dict[str, Any]:
    """The terms of a reply, as a request would give them."""
    values = read_terms(written)._asdict()
    values |= {term: read_tags(values[term]) for term in _LISTS}
    said = (one for one in TERM_FIELDS.values() if values[one.field])
    return {one.name: one.write(values[one.field]) for one in said}
