"""Converts the options of a submit to terms.

Terms are the newer options of a task, such as its unique key or its tags. The protocol carries them
as a dictionary of strings in a `NewTask`.

Each `as_` function validates and converts one kind of option. It takes the user's value and the
option's name, and raises TypeError or ValueError if the value is invalid.
"""

from typing import Any

from taskq.commands import SubmitTask
from taskq.errors import InvalidRequest, TaskqError
from taskq.messages.flow import NewTask, Submit
from taskq.messages.terms import PAST_CAPS, read_terms, write_tags
from taskq.primitives.exact import exact
from taskq.text.rate import parse_new_rate, rate_text
from taskq.text.refusal_text import UPGRADE_ADVICE, advises_upgrade, is_unknown_term


def with_terms(command: SubmitTask, terms: dict[str, str]) -> NewTask:
    """Combines a command and its terms into a `NewTask`. Raises ValueError for invalid terms."""
    if terms.get("debounce_ms") == "0" and _other_options_allow_debounce(command, terms):
        # With `debounce=0`, the user wants to replace the payload of a waiting task without any
        # delay. The protocol would read 0 as "no debouncing", so send the shortest delay instead.
        terms["debounce_ms"] = "1"
    try:
        read_terms(terms)
    except ValueError as error:
        # Make the message name the user's option, such as `debounce` for the term `debounce_ms`.
        raise ValueError(str(error).replace("_wall_ms", "").replace("_ms", "")) from None
    return tuple.__new__(NewTask, (*command, terms))  # Twice as fast as calling `NewTask`.


def with_upgrade_hint(error: TaskqError) -> TaskqError:
    """Returns a submit's error, with advice to upgrade if the cluster does not know a term."""
    if (
        isinstance(error, InvalidRequest)
        and is_unknown_term(error.message)
        and not advises_upgrade(error.message)
    ):
        return InvalidRequest(error.code, f"{error.message}; {UPGRADE_ADVICE}")
    return error


def past_caps(task: Submit) -> NewTask:
    """Returns a copy of a task that is exempt from caps on the number of waiting tasks."""
    new = NewTask(*task)
    return new._replace(terms=new.terms | {PAST_CAPS: "1"})


def _other_options_allow_debounce(command: SubmitTask, terms: dict[str, str]) -> bool:
    """Returns whether the task's other options can be combined with debouncing."""
    has_start_time = bool(command.delay_ms) or command.run_at_wall_ms is not None
    has_conflict_rule = "unique_for_ms" in terms or "on_conflict" in terms
    return "unique" in terms and not has_start_time and not has_conflict_rule


def as_text(value: Any, name: str) -> str:
    """Returns a non-empty string as a plain `str`."""
    if not isinstance(value, str):
        raise TypeError(f"{name}: must be a string, not {type(value).__name__}")
    text: str = exact(value)
    if not text:
        raise ValueError(f"{name}: must not be empty; pass None to leave it out")
    return text


def as_label(value: Any, name: str) -> str:
    """Converts a non-empty string or an integer to a string."""
    return str(exact(value)) if type(exact(value)) is int else as_text(value, name)


def as_names(value: Any, name: str) -> str:
    """Converts a name, or a collection of names, to a comma-separated string."""
    if isinstance(value, (list, tuple, set, frozenset)):
        return ",".join([as_names(item, name) for item in value])
    return as_text(value, name)


def as_tags(value: Any, name: str) -> str:
    """Encodes a tag, or a collection of tags. Each tag is a string or an integer."""
    if isinstance(value, (list, tuple, set, frozenset)):
        tags = [as_label(item, name) for item in value]
    else:
        tags = [as_label(value, name)]
    if isinstance(value, (set, frozenset)):
        tags.sort()
    text = write_tags(tags)
    try:
        text.encode()
    except UnicodeEncodeError:
        raise ValueError(f"{name}: must not contain a lone surrogate") from None
    return text


def as_flag(value: Any, name: str) -> str:
    """Converts True to "1". False and None become "", which means that the term is left out."""
    if value is not None and type(value) is not bool:
        raise TypeError(f"{name}: must be True or False, not {type(value).__name__}")
    return "1" if value else ""


def as_rate(value: Any, name: str) -> str:
    """Normalizes a rate, which is a string such as "10/s" or a number of starts per second."""
    rate = exact(value)
    if type(rate) not in (str, int, float):
        raise TypeError(f'{name}: must be a rate such as "10/s", not {type(value).__name__}')
    written: str = rate_text(*parse_new_rate(str(rate), name))
    return written


def as_count(value: Any, name: str) -> int:
    """Returns a positive integer as a plain `int`."""
    count = exact(value)
    if type(count) is not int or count < 1:
        raise ValueError(f"{name}: must be a positive integer or None, not {count!r}")
    return count
