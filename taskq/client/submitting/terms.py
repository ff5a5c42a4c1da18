"""Makes a task with terms from the arguments of a caller."""

from __future__ import annotations

from typing import Any

from taskq.commands import SubmitTask
from taskq.errors import InvalidRequest, TaskqError
from taskq.messages.flow import NewTask, Submit
from taskq.messages.terms import PAST_CAPS, read_terms, write_tags
from taskq.primitives.exact import exact
from taskq.text.duration import duration_warning
from taskq.text.rate import plain_rate
from taskq.text.refusal_text import UPGRADE_ADVICE, advises_upgrade, is_unknown_term
from taskq.warning import warn_caller


def with_terms(command: SubmitTask, terms: dict[str, str]) -> NewTask:
    """The task with its terms. Raises ValueError naming the option."""
    if terms.get("debounce_ms") == "0" and _may_debounce(command, terms):
        terms["debounce_ms"] = "1"  # 0 means none on the wire, and the submit would only join
    try:
        read_terms(terms)
    except ValueError as error:
        raise ValueError(str(error).replace("_wall_ms", "").replace("_ms", "")) from None
    return tuple.__new__(NewTask, (*command, terms))  # the call takes twice as long


def with_upgrade_hint(error: TaskqError) -> TaskqError:
    """The refusal of a submit, with what to do if the cluster does not know one of its terms."""
    if (
        isinstance(error, InvalidRequest)
        and is_unknown_term(error.message)
        and not advises_upgrade(error.message)
    ):
        return InvalidRequest(error.code, f"{error.message}; {UPGRADE_ADVICE}")
    return error


def past_caps(task: Submit) -> NewTask:
    """The task in a form that no cap refuses. Only clusters that have caps know it."""
    new = NewTask(*task)
    return new._replace(terms=new.terms | {PAST_CAPS: "1"})


def _may_debounce(command: SubmitTask, terms: dict[str, str]) -> bool:
    has_time = bool(command.delay_ms) or command.run_at_wall_ms is not None
    return "unique" in terms and not (has_time or terms.keys() & {"unique_for_ms", "on_conflict"})


def as_text(value: Any, name: str) -> str:
    """A string that is not empty. Like the functions below, raises TypeError or ValueError."""
    if not isinstance(value, str):
        raise TypeError(f"{name}: must be a string, not {type(value).__name__}")
    text: str = exact(value)
    if not text:
        raise ValueError(f"{name}: must not be empty; pass None to leave it out")
    return text


def as_label(value: Any, name: str) -> str:
    """A string, or the digits of an integer."""
    return str(exact(value)) if type(exact(value)) is int else as_text(value, name)


def as_names(value: Any, name: str) -> str:
    """One name or several, with commas between them."""
    if isinstance(value, (list, tuple, set, frozenset)):
        return ",".join([as_names(one, name) for one in value])
    return as_text(value, name)


def as_tags(value: Any, name: str) -> str:
    """One tag or several. Each is a string or an integer."""
    several = isinstance(value, (list, tuple, set, frozenset))
    tags = [as_label(one, name) for one in (value if several else [value])]
    text = write_tags(sorted(tags) if isinstance(value, (set, frozenset)) else tags)
    try:
        text.encode()
    except UnicodeEncodeError:
        raise ValueError(f"{name}: must not contain a lone surrogate") from None
    return text


def as_flag(value: Any, name: str) -> str:
    """True, or False or None for a term that is not set."""
    if value is not None and type(value) is not bool:
        raise TypeError(f"{name}: must be True or False, not {type(value).__name__}")
    return "1" if value else ""


def as_rate(value: Any, name: str) -> str:
    """A rate such as "10/s", or a number of starts per second."""
    rate = exact(value)
    if type(rate) not in (str, int, float):
        raise TypeError(f'{name}: must be a rate such as "10/s", not {type(value).__name__}')
    text = str(rate)
    if "M" in text:
        warn_caller(duration_warning(text))
    written: str = plain_rate(text, name)
    return written


def as_count(value: Any, name: str) -> int:
    """An integer from 1."""
    count = exact(value)
    if type(count) is not int or count < 1:
        raise ValueError(f"{name}: must be a positive integer or None, not {count!r}")
    return count
