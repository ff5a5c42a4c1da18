"""The terms of a task: the options that the machine stores beside the fields of `SubmitTask`.

On the wire they are a map of strings, so that a later feature level can add some without a new
command. Numbers are decimal digits; a flag is 1; lists have commas between their items. In a
tag, a comma or a backslash has a backslash before it. A rate is stored in its shortest spelling.
`taskq/client/submitting/options.py` says what each one means to a caller.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Any, NamedTuple

from taskq import limits
from taskq.fields import Bool, Duration, Int, ListOf, Text
from taskq.levels import LEVEL_MAX
from taskq.results import NAME
from taskq.text.rate import plain_rate
from taskq.text.refusal_text import unknown_term_text

JOIN, REFUSE, REPLACE = "join", "refuse", "replace"
# From feature level 3 on, beside the terms of a task: the tokens of the run that submits it.
SUBMITTER = "submitted_by"
# From feature level 4 on, beside the terms of a task: no cap of its queue or lane refuses it.
PAST_CAPS = "past_caps"
# What terms cost beside their texts. For limits in bytes.
_TERMS_SIZE = 64
# What the two keys of a tag cost beside its text.
_TAG_KEYS_SIZE = 80
# The feature level of the first terms.
_FIRST_LEVEL = 2

# Ranges of tokens, each with its first and its last.
Tokens = list[tuple[int, int]]


class Terms(NamedTuple):
    """An empty string or 0 means "not set". Stored by position: add new fields at the end."""

    lane: str = ""
    lane_concurrency: int = 0
    limits: str = ""  # sorted
    unique: str = ""
    unique_for_ms: int = 0
    on_conflict: str = ""  # JOIN if empty
    debounce_ms: int = 0
    debounce_max_ms: int = 0
    notify: str = ""
    tags: str = ""
    keep_args: bool = False
    lane_rate: str = ""
    until_end: bool = False


class TermRule(NamedTuple):
    """When a term is valid."""

    # Its values: a Text, an Int, a Duration, a Time, a Bool, a ListOf names, or TAGS.
    kind: Any
    # The feature level that introduced it.
    since: int
    # The term without which it has no meaning.
    needs: str = ""
    # The only values of a Text, if there are few.
    choices: tuple[str, ...] = ()


TAG = Text(limits.TAG_SIZE_MAX, 1)
TAGS = ListOf(TAG, limits.TAGS_PER_TASK_MAX)
_RATE = Text(60, 1)
_DURATION = Duration(1, limits.DURATION_MS_MAX)
_CONFLICT = Text(10, 1, f"({JOIN}|{REFUSE}|{REPLACE})")
RULES = {
    "lane": TermRule(Text(limits.LANE_SIZE_MAX, 1), since=2),
    "lane_concurrency": TermRule(Int(1, limits.CONCURRENCY_MAX), since=2, needs="lane"),
    "limits": TermRule(ListOf(NAME, limits.LIMITS_PER_TASK_MAX), since=2),
    "unique": TermRule(Text(limits.UNIQUE_SIZE_MAX, 1), since=2),
    "unique_for_ms": TermRule(_DURATION, since=2, needs="unique"),
    "on_conflict": TermRule(_CONFLICT, since=2, needs="unique", choices=(JOIN, REFUSE, REPLACE)),
    "debounce_ms": TermRule(_DURATION, since=2, needs="unique"),
    "debounce_max_ms": TermRule(_DURATION, since=2, needs="debounce_ms"),
    "notify": TermRule(Text(limits.TERM_SIZE_MAX, 1), since=2),
    "tags": TermRule(TAGS, since=3),
    "keep_args": TermRule(Bool(), since=3),
    "lane_rate": TermRule(_RATE, since=3, needs="lane"),
    "until_end": TermRule(Bool(), since=4),
}
assert tuple(RULES) == Terms._fields, (
    "taskq/messages/terms.py: Terms and RULES must list the same terms"
)
_LEVELS = [rule.since for rule in RULES.values()]
_FIRST_COUNT = _LEVELS.count(_FIRST_LEVEL)
assert sorted(_LEVELS) == _LEVELS and _FIRST_COUNT == 9, (  # noqa: PT018
    "taskq/messages/terms.py: add a new term at the end,"
    f" with a level that is not released: {LEVEL_MAX}"
)
assert max(_LEVELS) <= LEVEL_MAX, "taskq/levels.py: add the feature level of the new term"
assert all(isinstance(rule.kind, (Text, Int, Bool, ListOf)) for rule in RULES.values()), (
    "taskq/messages/terms.py: a term is a Text, an Int, a Bool or a ListOf names"
)

NO_TERMS = Terms()
# The positions of the terms whose length counts towards the size of a task.
_SIZED = [at for at, one in enumerate(RULES.values()) if NO_TERMS[at] == "" and not one.choices]
_is_number = re.compile("[0-9]{1,18}").fullmatch
_written_tags = re.compile(r"(?:[^,\\]|\\[,\\]?)+").findall
_ESCAPED = re.compile(r"\\([,\\])")


def write_terms(terms: Terms) -> dict[str, str]:
    """The map that goes on the wire."""
    pairs = zip(Terms._fields, terms, strict=True)
    return {name: "1" if value is True else str(value) for name, value in pairs if value}


def stored_terms(terms: Terms | None) -> tuple[Any, ...] | None:
    """The array in a task's head. Later terms that are not set are left out at its end, so that
    a new term does not change the bytes of tasks without it."""
    stored: Any = terms
    while stored is not None and len(stored) > _FIRST_COUNT and not stored[-1]:
        stored = stored[:-1]
    return stored  # type: ignore[no-any-return]


def read_terms(written: Mapping[str, str], level: int = LEVEL_MAX) -> Terms:
    """The terms of a map, as a cluster of this feature level reads it. Raises ValueError that
    names the first invalid term."""
    return _terms_of(tuple(written.items()), max(level, _FIRST_LEVEL))


@lru_cache(maxsize=1_024)  # most tasks have the terms of one shortly before
def _terms_of(written: tuple[tuple[str, str], ...], level: int) -> Terms:
    values = {name: _read(name, text, level) for name, text in written}
    for name, value in values.items():
        needed = RULES[name].needs
        if value and needed and not values.get(needed):
            raise ValueError(f"{name}: requires {needed}")
    terms = Terms(**values)
    if terms.debounce_ms and (terms.unique_for_ms or terms.on_conflict not in ("", JOIN)):
        raise ValueError("debounce_ms: cannot be combined with unique_for_ms or on_conflict")
    if terms.until_end and not (terms.lane or terms.limits):
        raise ValueError("until_end: requires lane or limits")
    if 0 < terms.debounce_max_ms < terms.debounce_ms:
        raise ValueError("debounce_max_ms: must be at least debounce_ms")
    return terms


def terms_size(terms: Terms) -> int:
    """The bytes that a task is counted with for its terms."""
    values: Any = terms
    texts = "".join([values[at] for at in _SIZED])
    size = len(texts.encode()) + _TERMS_SIZE if texts else 0
    if terms.tags:
        size += 2 * len(terms.tags.encode()) + _TAG_KEYS_SIZE * len(read_tags(terms.tags))
    return size


def controls_flow(terms: Terms) -> bool:
    """Whether the terms do more than describe their task."""
    return bool(terms.lane or terms.limits or terms.unique or terms.notify)


def write_tokens(tokens: Iterable[int]) -> str:
    """Such as "7,9-12". If that would be too long, one range covers all of them."""
    ranges: Tokens = []
    for token in sorted(tokens):
        first = ranges.pop()[0] if ranges and ranges[-1][1] + 1 >= token else token
        ranges.append((first, token))
    text = ",".join([str(low) if low == high else f"{low}-{high}" for low, high in ranges])
    return text if len(text) <= limits.TERM_SIZE_MAX else f"{ranges[0][0]}-{ranges[-1][1]}"


def read_tokens(text: str) -> Tokens:
    """The ranges of such a text. Raises ValueError."""
    ranges = [part.split("-", 1) for part in text.split(",")] if text else []
    if not all(_is_number(end) for ends in ranges for end in ends):
        raise ValueError(f"{SUBMITTER}: must be tokens or ranges of them, such as 7,9-12")
    return [(int(ends[0]), int(ends[-1])) for ends in ranges]


def limit_names(names: str) -> list[str]:
    """The names in `Terms.limits`, or in another term that is a list."""
    return names.split(",") if names else []


def write_tags(tags: Iterable[str]) -> str:
    """The text of `Terms.tags`. A tag that is given twice counts once."""
    return ",".join([tag.replace("\\", "\\\\").replace(",", "\\,") for tag in dict.fromkeys(tags)])


def read_tags(text: str) -> list[str]:
    """The tags in `Terms.tags`."""
    if "\\" not in text:
        return [tag for tag in text.split(",") if tag]
    return [_ESCAPED.sub(r"\1", tag) for tag in _written_tags(text)]


def add_tags(text: str, more: str) -> str:
    """The tags of `text`, followed by as many of `more` as a task has room for."""
    tags = list(dict.fromkeys(read_tags(text) + read_tags(more)))[: limits.TAGS_PER_TASK_MAX]
    while len(write_tags(tags)) > limits.TERM_SIZE_MAX:
        tags.pop()
    return write_tags(tags)


def _checked_tags(text: str) -> str:
    tags = read_tags(text)
    if len(tags) > 1:
        tags = list(dict.fromkeys(tags))
    if len(tags) > limits.TAGS_PER_TASK_MAX:
        raise ValueError(f"tags: must be at most {limits.TAGS_PER_TASK_MAX}, not {len(tags)}")
    for tag in tags:
        if len(tag) > limits.TAG_SIZE_MAX:
            most = limits.TAG_SIZE_MAX
            raise ValueError(f"tags: each must have at most {most} characters, not {len(tag)}")
    text = write_tags(tags)
    if len(text) > limits.TERM_SIZE_MAX:
        most = limits.TERM_SIZE_MAX
        raise ValueError(f"tags: must have at most {most} characters together, not {len(text)}")
    return text


def _read(name: str, text: str, level: int) -> Any:
    rule = RULES.get(name)
    if rule is None or rule.since > level:
        supported = [term for term in RULES if RULES[term].since <= level]
        required_level = None if rule is None else rule.since
        raise ValueError(unknown_term_text(name, supported, required_level))
    kind = rule.kind
    if kind is TAGS:
        return _checked_tags(text)
    if isinstance(kind, Bool):
        if text not in ("0", "1"):
            raise ValueError(f"{name}: must be 0 or 1")
        return text == "1"
    if isinstance(kind, Int):
        if not _is_number(text) or int(text) > kind.high:
            raise ValueError(f"{name}: must be an integer from 0 to {kind.high}")
        return int(text)
    if isinstance(kind, ListOf):
        names, pattern = sorted(set(limit_names(text))), rule.kind.inner.pattern
        if len(names) > kind.count_max or not all(re.fullmatch(pattern, one) for one in names):
            raise ValueError(f"{name}: must be at most {kind.count_max} names that match {pattern}")
        return ",".join(names)
    if rule.choices and text and text not in rule.choices:
        raise ValueError(f"{name}: must be one of {', '.join(rule.choices)}")
    if len(text) > kind.size_max:
        raise ValueError(f"{name}: must have at most {kind.size_max} characters, not {len(text)}")
    return plain_rate(text, name) if kind is _RATE and text else text
