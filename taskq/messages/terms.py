"""Encodes and validates a task's *terms*, the options that are not fields of `SubmitTask`.

On the wire, terms are a map of strings. A new feature level can therefore add terms without needing
a new command. The values are encoded as follows:

- A number is written in decimal digits.
- A flag that is set is written as 1.
- The items of a list are separated by commas.
- In a tag, commas and backslashes are escaped with a backslash.
- A rate is normalized to its shortest spelling.

`taskq/client/submitting/options.py` documents each option for users.
"""

import re
from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Any, NamedTuple

from taskq import limits
from taskq.fields import Bool, Duration, Int, ListOf, Text
from taskq.levels import LEVEL_MAX, LEVEL_UNRELEASED
from taskq.results import NAME
from taskq.text.rate import plain_rate
from taskq.text.refusal_text import unknown_term_text

# The values of `Terms.on_conflict`.
JOIN = "join"
REFUSE = "refuse"
REPLACE = "replace"

# The next two options are sent in the same map as the terms, but are not stored with the task.
#
# If a running task submits the new task, this option identifies the submitter by its lease tokens
# (the numbers of its claims). Requires feature level 3.
SUBMITTER = "submitted_by"
# Exempts the task from the caps on waiting tasks in its queue and lane. Requires feature level 4.
PAST_CAPS = "past_caps"

# Why a workflow cannot have the term `at_most_once`. The state machine sends this text too.
AT_MOST_ONCE_IN_WORKFLOW = (
    "at_most_once: a workflow runs again whenever it resumes; move the work that must not be"
    " repeated into a child task, and set the option there"
)

# The bytes that size limits charge for a task's terms, in addition to their texts.
_TERMS_SIZE = 64
# The bytes that size limits charge for a tag's two index keys, in addition to the tag's text.
_TAG_KEYS_SIZE = 80
# The feature level that introduced terms.
_FIRST_LEVEL = 2

# Inclusive ranges of lease tokens, as (first, last).
Tokens = list[tuple[int, int]]


class Terms(NamedTuple):
    """The parsed terms of a task. An empty string or 0 means that a term is not set.

    Fields are stored in this order, so add new fields at the end.
    """

    lane: str = ""  # the tenant within the queue
    lane_concurrency: int = 0  # how many tasks of the lane may run at the same time
    limits: str = ""  # the names of rate and concurrency limits, sorted and separated by commas
    unique: str = ""  # a key that only one task of the queue holds at a time
    unique_for_ms: int = 0  # a completed task keeps its key until this long after its submission
    on_conflict: str = ""  # what to do if the key is taken; empty means JOIN
    debounce_ms: int = 0  # start only after no duplicate has been submitted for this long
    debounce_max_ms: int = 0  # the longest delay that debouncing may cause
    notify: str = ""  # the webhook URL to call when the task ends
    tags: str = ""  # encoded by `write_tags`
    keep_args: bool = False  # whether the arguments are kept after the task ends
    lane_rate: str = ""  # how many tasks of the lane may start per period
    until_end: bool = False  # whether the task keeps its concurrency slots between runs
    at_most_once: bool = False  # whether the task dies if a run ends without a report
    total_timeout_ms: int = 0  # the task is stopped this long after it was first due


class TermRule(NamedTuple):
    """The validation rule for one term."""

    # The type of the value: a Text, an Int, a Duration, a Time, a Bool, a ListOf names, or TAGS.
    kind: Any
    # The feature level that introduced the term.
    since: int
    # Another term that must also be set, if any.
    needs: str = ""
    # The allowed values of a Text. If this is empty, any text is allowed.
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
    "at_most_once": TermRule(Bool(), since=6),
    "total_timeout_ms": TermRule(_DURATION, since=6),
}
assert tuple(RULES) == Terms._fields, (
    "taskq/messages/terms.py: Terms and RULES must list the same terms"
)
_LEVELS = [rule.since for rule in RULES.values()]
# The number of terms at `_FIRST_LEVEL`. Every stored `Terms` record has at least these fields, so
# this number must never change.
_FIRST_COUNT = _LEVELS.count(_FIRST_LEVEL)
assert sorted(_LEVELS) == _LEVELS and _FIRST_COUNT == 9, (  # noqa: PT018
    "taskq/messages/terms.py: add a new term at the end,"
    f" with a level that is not released: {LEVEL_UNRELEASED}"
)
assert max(_LEVELS) <= LEVEL_MAX, "taskq/levels.py: add the feature level of the new term"
assert all(isinstance(rule.kind, (Text, Int, Bool, ListOf)) for rule in RULES.values()), (
    "taskq/messages/terms.py: a term is a Text, an Int, a Bool or a ListOf names"
)

NO_TERMS = Terms()
# The positions of the free-text terms, whose length counts towards the size of a task. A term is
# free text if its default is "" and it has no fixed choices.
_SIZED_INDICES = [
    index for index, rule in enumerate(RULES.values()) if NO_TERMS[index] == "" and not rule.choices
]
_is_number = re.compile("[0-9]{1,18}").fullmatch
_split_escaped_tags = re.compile(r"(?:[^,\\]|\\[,\\]?)+").findall
_ESCAPED = re.compile(r"\\([,\\])")


def write_terms(terms: Terms) -> dict[str, str]:
    """Encodes the terms that are set as a map of strings."""
    pairs = zip(Terms._fields, terms, strict=True)
    return {name: "1" if value is True else str(value) for name, value in pairs if value}


def stored_terms(terms: Terms | None) -> tuple[Any, ...] | None:
    """Returns the terms as they are stored in a task's record.

    Newer terms at the end are omitted if they are not set. Adding a term therefore does not change
    the records of tasks that do not use it.
    """
    stored: Any = terms
    while stored is not None and len(stored) > _FIRST_COUNT and not stored[-1]:
        stored = stored[:-1]
    return stored  # type: ignore[no-any-return]


def read_terms(encoded: Mapping[str, str], level: int = LEVEL_MAX) -> Terms:
    """Parses and validates terms for a cluster at this feature level.

    Raises ValueError, whose message names the first invalid term.
    """
    return _terms_of(tuple(encoded.items()), max(level, _FIRST_LEVEL))


@lru_cache(maxsize=1_024)  # Most tasks have the same terms as a recent task.
def _terms_of(encoded: tuple[tuple[str, str], ...], level: int) -> Terms:
    values = {name: _read(name, text, level) for name, text in encoded}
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
    """Returns the bytes that size limits charge for a task's terms."""
    values: Any = terms
    texts = "".join([values[index] for index in _SIZED_INDICES])
    # Terms without any text cost nothing, not even `_TERMS_SIZE`.
    size = len(texts.encode()) + _TERMS_SIZE if texts else 0
    if terms.tags:
        # A tag's text is charged twice more, once for each of its index keys.
        size += 2 * len(terms.tags.encode()) + _TAG_KEYS_SIZE * len(read_tags(terms.tags))
    return size


def controls_flow(terms: Terms) -> bool:
    """Returns whether the terms affect how the task is scheduled, or request a webhook."""
    return bool(terms.lane or terms.limits or terms.unique or terms.notify)


def default_retries(encoded: Mapping[str, str]) -> int:
    """Returns the `max_retries` of a task with these terms, if its submit does not set that option.

    A command always has the field, so each interface must apply this default itself.
    """
    return 0 if encoded.get("at_most_once") == "1" else limits.MAX_RETRIES_DEFAULT


def write_tokens(tokens: Iterable[int]) -> str:
    """Encodes tokens as ranges, such as "7,9-12".

    If the text would be too long, a single range covers all tokens.
    """
    ranges: Tokens = []
    for token in sorted(tokens):
        if ranges:
            first, last = ranges[-1]
            if token <= last + 1:  # The token continues the previous range.
                ranges[-1] = (first, token)
                continue
        ranges.append((token, token))
    text = ",".join([str(low) if low == high else f"{low}-{high}" for low, high in ranges])
    if len(text) <= limits.TERM_SIZE_MAX:
        return text
    lowest, _ = ranges[0]
    _, highest = ranges[-1]
    return f"{lowest}-{highest}"


def read_tokens(text: str) -> Tokens:
    """Parses the output of `write_tokens`. Raises ValueError if the text is invalid."""
    # "7,9-12" becomes [["7"], ["9", "12"]]. A single token is both bounds of its range.
    ranges = [part.split("-", 1) for part in text.split(",")] if text else []
    if not all(_is_number(bound) for bounds in ranges for bound in bounds):
        raise ValueError(f"{SUBMITTER}: must be tokens or ranges of them, such as 7,9-12")
    return [(int(bounds[0]), int(bounds[-1])) for bounds in ranges]


def limit_names(names: str) -> list[str]:
    """Splits a term that is a list of names, such as `Terms.limits`."""
    return names.split(",") if names else []


def write_tags(tags: Iterable[str]) -> str:
    """Encodes tags for `Terms.tags`, removing duplicates."""
    return ",".join([tag.replace("\\", "\\\\").replace(",", "\\,") for tag in dict.fromkeys(tags)])


def read_tags(text: str) -> list[str]:
    """Decodes `Terms.tags`."""
    if "\\" not in text:
        return [tag for tag in text.split(",") if tag]
    return [_ESCAPED.sub(r"\1", tag) for tag in _split_escaped_tags(text)]


def add_tags(text: str, more: str) -> str:
    """Merges two encoded lists of tags. Tags that exceed a task's limits are cut from the end."""
    tags = list(dict.fromkeys(read_tags(text) + read_tags(more)))[: limits.TAGS_PER_TASK_MAX]
    while len(write_tags(tags)) > limits.TERM_SIZE_MAX:
        tags.pop()
    return write_tags(tags)


def _checked_tags(text: str) -> str:
    """Returns encoded tags without duplicates. Raises ValueError if they exceed a limit."""
    tags = read_tags(text)
    if len(tags) > 1:
        tags = list(dict.fromkeys(tags))
    if len(tags) > limits.TAGS_PER_TASK_MAX:
        raise ValueError(f"tags: must be at most {limits.TAGS_PER_TASK_MAX}, not {len(tags)}")
    for tag in tags:
        if len(tag) > limits.TAG_SIZE_MAX:
            size_max = limits.TAG_SIZE_MAX
            raise ValueError(f"tags: each must have at most {size_max} characters, not {len(tag)}")
    text = write_tags(tags)
    if len(text) > limits.TERM_SIZE_MAX:
        size_max = limits.TERM_SIZE_MAX
        raise ValueError(f"tags: must have at most {size_max} characters together, not {len(text)}")
    return text


def _read(name: str, text: str, level: int) -> Any:
    """Parses the value of one term. Raises ValueError if the term is unknown or invalid."""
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
        names = sorted(set(limit_names(text)))
        pattern = rule.kind.inner.pattern
        if len(names) > kind.count_max or not all(re.fullmatch(pattern, item) for item in names):
            raise ValueError(f"{name}: must be at most {kind.count_max} names that match {pattern}")
        return ",".join(names)
    if rule.choices and text and text not in rule.choices:
        raise ValueError(f"{name}: must be one of {', '.join(rule.choices)}")
    if len(text) > kind.size_max:
        raise ValueError(f"{name}: must have at most {kind.size_max} characters, not {len(text)}")
    # Normalize a rate, if it is set. Any other text is kept as it is.
    return plain_rate(text, name) if kind is _RATE and text else text
