"""The terms of a task: its unique key, lane, limits, and whom to notify.

On the wire they are a map of texts, so that a later feature level can add some without a new
command. Numbers are decimal digits; limits are names with commas between them.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Any, NamedTuple

from taskq.limits import (
    CONCURRENCY_MAX,
    DURATION_MS_MAX,
    LANE_SIZE_MAX,
    LIMITS_PER_TASK_MAX,
    QUEUE_NAME_PATTERN,
    TERM_SIZE_MAX,
    UNIQUE_SIZE_MAX,
)

JOIN, REFUSE, REPLACE = "join", "refuse", "replace"
# From feature level 3 on, beside the terms of a task: the tokens of the run that submits it.
SUBMITTER = "submitted_by"
# What terms cost beside their texts. For limits in bytes.
_TERMS_SIZE = 64

# Ranges of tokens, each with its first and its last.
Tokens = list[tuple[int, int]]


class Terms(NamedTuple):
    """Empty texts and zeros say nothing."""

    # A tenant or customer. The lanes of a queue share its workers by time worked.
    lane: str = ""
    # The task starts only while fewer tasks of its lane run in its queue.
    lane_concurrency: int = 0
    # Names of the limits that it counts against: sorted, with commas between them.
    limits: str = ""
    # A key that only one task of the queue has at a time.
    unique: str = ""
    # A completed task keeps its key until so long after its submit.
    unique_for_ms: int = 0
    # What a submit does if the key is taken: JOIN (also if empty), REFUSE or REPLACE.
    on_conflict: str = ""
    # The task starts so long after the last submit of its key, with the payload of that submit.
    debounce_ms: int = 0
    # But at most so long after the first.
    debounce_max_ms: int = 0
    # A URL that is told when the task ends.
    notify: str = ""


NO_TERMS = Terms()

_NUMBER_MAX = {
    "lane_concurrency": CONCURRENCY_MAX,
    "unique_for_ms": DURATION_MS_MAX,
    "debounce_ms": DURATION_MS_MAX,
    "debounce_max_ms": DURATION_MS_MAX,
}
_SIZE_MAX = {"lane": LANE_SIZE_MAX, "unique": UNIQUE_SIZE_MAX, "notify": TERM_SIZE_MAX}
# Term -> the term without which it means nothing.
_NEEDS = {
    "lane_concurrency": "lane",
    "unique_for_ms": "unique",
    "on_conflict": "unique",
    "debounce_ms": "unique",
    "debounce_max_ms": "debounce_ms",
}
_is_number = re.compile("[0-9]{1,18}").fullmatch
_is_name = re.compile(QUEUE_NAME_PATTERN).fullmatch


def write_terms(terms: Terms) -> dict[str, str]:
    """The map that goes on the wire."""
    return {name: str(value) for name, value in zip(Terms._fields, terms, strict=True) if value}


def read_terms(written: Mapping[str, str]) -> Terms:
    """The terms of a map. Raises ValueError that names the first invalid term."""
    return _terms_of(tuple(written.items()))


@lru_cache(maxsize=1_024)  # most tasks have the terms of one shortly before
def _terms_of(written: tuple[tuple[str, str], ...]) -> Terms:
    values = {name: _read(name, text) for name, text in written}
    for name, value in values.items():
        if value and name in _NEEDS and not values.get(_NEEDS[name]):
            raise ValueError(f"{name}: give {_NEEDS[name]} as well")
    terms = Terms(**values)
    if terms.debounce_ms and (terms.unique_for_ms or terms.on_conflict not in ("", JOIN)):
        raise ValueError("debounce_ms: cannot go with unique_for_ms or on_conflict")
    if 0 < terms.debounce_max_ms < terms.debounce_ms:
        raise ValueError("debounce_max_ms: at least debounce_ms")
    return terms


def terms_size(terms: Terms) -> int:
    """The bytes that a task is counted with for its terms."""
    texts: str = terms.lane + terms.limits + terms.unique + terms.notify
    return len(texts.encode()) + _TERMS_SIZE if texts else 0


def write_tokens(tokens: Iterable[int]) -> str:
    """Such as "7,9-12". If that would be too long, one range covers all of them."""
    ranges: Tokens = []
    for token in sorted(tokens):
        first = ranges.pop()[0] if ranges and ranges[-1][1] + 1 >= token else token
        ranges.append((first, token))
    text = ",".join([str(low) if low == high else f"{low}-{high}" for low, high in ranges])
    return text if len(text) <= TERM_SIZE_MAX else f"{ranges[0][0]}-{ranges[-1][1]}"


def read_tokens(text: str) -> Tokens:
    """The ranges of such a text. Raises ValueError."""
    ranges = [part.split("-", 1) for part in text.split(",")] if text else []
    if not all(_is_number(end) for ends in ranges for end in ends):
        raise ValueError(f"{SUBMITTER}: must be tokens or ranges of them, such as 7,9-12")
    return [(int(ends[0]), int(ends[-1])) for ends in ranges]


def limit_names(limits: str) -> list[str]:
    """The names in `Terms.limits`."""
    return limits.split(",") if limits else []


def _read(name: str, text: str) -> Any:
    if name in _SIZE_MAX:
        if len(text) > _SIZE_MAX[name]:
            raise ValueError(f"{name}: {len(text)} characters; at most {_SIZE_MAX[name]}")
        return text
    if name in _NUMBER_MAX:
        if not _is_number(text) or int(text) > _NUMBER_MAX[name]:
            raise ValueError(f"{name}: a whole number from 0 to {_NUMBER_MAX[name]}")
        return int(text)
    if name == "limits":
        names = sorted(set(limit_names(text)))
        if len(names) > LIMITS_PER_TASK_MAX or not all(map(_is_name, names)):
            allowed = f"at most {LIMITS_PER_TASK_MAX} names that match {QUEUE_NAME_PATTERN}"
            raise ValueError(f"limits: {allowed}")
        return ",".join(names)
    if name == "on_conflict":
        if text not in ("", JOIN, REFUSE, REPLACE):
            raise ValueError(f"on_conflict: {JOIN}, {REFUSE} or {REPLACE}")
        return text
    raise ValueError(f"{name}: there is no such term, only {', '.join(Terms._fields)}")
