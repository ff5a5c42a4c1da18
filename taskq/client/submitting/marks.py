"""Marks the tasks that still lack the options of their function.

A task that is submitted by name takes each option that its submit has not *given* from the
function's published definition. This is called *completing* the task (see `lookups.py`).

A command has a value for every option, so it cannot show which were given. Until a task is
completed, a header lists them. That header is the *mark*:

    taskq-given: max_retries priority

The mark travels with a task that is stored before it is sent, such as an outbox row. If nothing is
published when the task is sent, the mark stays, and the worker acts on it.
"""

from collections.abc import Collection, Mapping
from typing import Any

from taskq.client.submitting.keywords import options_of
from taskq.client.submitting.options import DEFAULT_RETRIES, OPTION_OF_TERM, TaskOptions
from taskq.commands import SubmitTask
from taskq.errors import ErrorCode, InvalidRequest
from taskq.limits import HEADER_COUNT_MAX, MARK_HEADER
from taskq.messages.flow import NewTask
from taskq.messages.schedules import PutSchedule

# In a mark, this says that the caller has not chosen the task's unique key. The key exists only
# because another option, such as `unique_for`, needs one, so the function's key replaces it.
IMPLIED_KEY = "implied_key"
# A worker adds this header to a claimed task that is marked. Its value is the number of retries
# that the cluster allows the task beyond those of its function.
EXCESS_RETRIES_HEADER = "taskq-excess-retries"
# Maps each field of a command that a function's options can set to the name of its option.
OPTION_OF_FIELD = {
    option.wire: name
    for name, option in options_of(TaskOptions).items()
    if option.wire in SubmitTask._fields
}
# The names that a mark can have.
MARK_NAMES = frozenset({*options_of(TaskOptions), "hide_args", IMPLIED_KEY})
# The cluster adds two headers to each task of a schedule.
_SCHEDULE_HEADER_COUNT_MAX = HEADER_COUNT_MAX - 2
# A task begins with its id, queue, name and payload. Its other fields are its options.
CONTENT_COUNT = 4
# The options of a submit that gives none, without and with its mark.
_DEFAULT_FIELDS = SubmitTask(None, "")[CONTENT_COUNT:]
_MARKED_FIELDS = SubmitTask(None, "", headers={MARK_HEADER: ""})[CONTENT_COUNT:]

# The names of the options that a submit by name has passed. It is None for a task that is not
# submitted by name, and so has all its options.
type Passed = Collection[str] | None
type Markable = SubmitTask | NewTask | PutSchedule


def passed_in(keywords: Mapping[str, Any]) -> Collection[str]:
    """Returns the options that the keywords of a submit pass."""
    if keywords.get("max_retries") is DEFAULT_RETRIES:  # A wrapper has handed on the default.
        return keywords.keys() - {"max_retries"}
    return keywords


def given_options(task: Markable, passed: Collection[str] = ()) -> frozenset[str]:
    """Returns the options that are in `passed`, in the task's mark, or not at their defaults."""
    given = {*passed, *task.headers.get(MARK_HEADER, "").split()}
    for field, name in OPTION_OF_FIELD.items():
        if getattr(task, field) != SubmitTask._field_defaults[field]:
            given.add(name)
    given.update(OPTION_OF_TERM.get(term, "") for term in getattr(task, "terms", ()))
    return MARK_NAMES.intersection(given)


def marked[Task: Markable](task: Task, passed: Passed) -> Task:
    """Returns a task that is submitted by name with its mark.

    A task without a name has no function, and is returned unchanged. Raises InvalidRequest if the
    task has no space for another header.
    """
    name = task.task if isinstance(task, PutSchedule) else task.name
    if passed is None or not name:
        return task
    if task[CONTENT_COUNT:] == _DEFAULT_FIELDS and MARK_NAMES.isdisjoint(passed):
        return tuple.__new__(type(task), task[:CONTENT_COUNT] + _MARKED_FIELDS)  # The fast path.
    count_max = _SCHEDULE_HEADER_COUNT_MAX if isinstance(task, PutSchedule) else HEADER_COUNT_MAX
    headers = marked_headers(task.headers, given_options(task, passed), count_max)
    changed: Any = task._replace(headers=headers)
    return changed  # type: ignore[no-any-return]


def marked_headers(
    headers: Mapping[str, str], given: Collection[str], count_max: int = HEADER_COUNT_MAX
) -> dict[str, str]:
    """Returns a copy of a task's headers with the mark. Raises as `marked` does."""
    extended = {**headers, MARK_HEADER: " ".join(sorted(MARK_NAMES.intersection(given)))}
    if len(extended) > count_max:
        text = f"headers: remove one, because a submit by name needs space for {MARK_HEADER}"
        raise InvalidRequest(ErrorCode.INVALID_REQUEST.value, text)
    return extended


def is_marked(task: Markable) -> bool:
    """Returns whether a task has the mark."""
    return MARK_HEADER in task.headers


def may_have_key(task: SubmitTask | NewTask) -> bool:
    """Returns whether a task has a unique key, or may get one from its function."""
    return MARK_HEADER in task.headers or (type(task) is NewTask and "unique" in task.terms)


def excess_retries(headers: Mapping[str, str]) -> int:
    """Returns the number in a claimed task's `EXCESS_RETRIES_HEADER`, or 0."""
    text = headers.get(EXCESS_RETRIES_HEADER, "")
    return int(text) if text.isdecimal() else 0


def without_mark(headers: Mapping[str, str]) -> dict[str, str]:
    """Returns a copy of a task's headers without the mark."""
    return {name: value for name, value in headers.items() if name != MARK_HEADER}
