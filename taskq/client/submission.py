"""Makes the command that goes on the wire from the arguments of a submit."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, fields
from types import GenericAlias
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from taskq.client.calls.moment import Duration, duration_ms, outside_range
from taskq.client.identifier import new_task_id
from taskq.client.submitting.habits import SPEC_ADVICE, SPEC_HABITS, advises, refuse_call
from taskq.client.submitting.keywords import keywords, unexpected
from taskq.client.submitting.options import OPTIONS, SubmitOptions, without_aliases
from taskq.client.submitting.terms import with_terms
from taskq.commands import SubmitTask
from taskq.errors import ErrorCode, InvalidRequest
from taskq.messages.flow import Enqueue, NewTask, Submit
from taskq.primitives.exact import all_exact
from taskq.registry import MESSAGE_OF
from taskq.results import BatchReply, Submitted

if TYPE_CHECKING:
    import typing_extensions

    # With a default, so that `TaskSpec` or `Handle` alone is a whole annotation.
    Result = typing_extensions.TypeVar("Result", covariant=True, default=Any)  # noqa: PLC0105
else:
    Result = TypeVar("Result", covariant=True)  # noqa: PLC0105

_row = MESSAGE_OF[SubmitTask]
# The very objects of the defaults, which need no check. The first four fields are not options.
_DEFAULTS = SubmitTask(None, "")[4:]
# Option -> its default, its name on the wire, its conversion, and its position if it is not a term.
_ALIASES = frozenset(name for name, one in OPTIONS.items() if one.alias_of)
_POSITIONS = {name: at for at, name in enumerate(SubmitTask._fields)}
_WIRE = {
    name: (one.default, one.wire, one.convert, _POSITIONS.get(one.wire))
    for name, one in OPTIONS.items()
}


@keywords
class _Content:
    __slots__ = ("_call_arguments", "_maker")  # no fields; see `call_of` and `maker_of`

    queue: str
    payload: bytes = b""
    name: str = ""


# The signature and docstring of `Client.submit`.
@keywords
class SubmitArguments(SubmitOptions, _Content):
    """Puts a task into a queue. When it returns, the task is on disk on a majority of nodes.

    `timeout` is the deadline of this request, as in every method of a client; `run_timeout`
    limits one run of the task. With `retry_full`, the request waits for room within `timeout`
    before it raises QueueFull; inside a task it does so by default. `timeout=0` never waits for
    room or exceeds a cap, and has the client's usual deadline. The other keywords are the
    [options of a task](reference.md#options-of-a-task).

    Raises ValueError or TypeError if an argument is invalid.
    """

    queue: str = field(kw_only=False)
    payload: bytes = field(default=b"", kw_only=False)
    timeout: Duration | None = None
    retry_full: bool = False


@advises(SPEC_HABITS)
@dataclass(slots=True, kw_only=True)
class TaskSpec(SubmitOptions, _Content, Generic[Result]):
    """A task to submit with `submit_many`. Its fields are the arguments of `Client.submit`, except
    for `timeout` and `retry_full`, which belong to the request. `Task.spec` gives it the type of
    the task's result."""

    if not TYPE_CHECKING:  # calling the alias would set an attribute
        __class_getitem__ = classmethod(GenericAlias)

        def __or__(self, other):
            if not isinstance(other, TaskSpec):
                return NotImplemented
            raise TypeError("tasks cannot be joined with |; write taskq.chain(a.spec(...), b)")

    def command(self) -> Submit:
        """The command, with an id. Raises what `make_command` raises."""
        return make_command(self.queue, self.payload, self.name, options_set_in(self))

    def __getstate__(self) -> tuple[dict[str, Any] | None, dict[str, Any]]:
        """Without the task that has made it, which belongs to this process. Version 0.3.0 can load
        it, unless it uses a later option."""
        names = (one.name for one in fields(self) if one.name != "until_end" or self.until_end)
        own = {name: getattr(self, name) for name in names if hasattr(self, name)}
        return getattr(self, "__dict__", None) or None, own

    def __setstate__(self, state: tuple[dict[str, Any] | None, dict[str, Any]]) -> None:
        """A spec that an older version has pickled lacks the options that came later."""
        defaults = {name: one.default for name, one in OPTIONS.items()}
        for name, value in (defaults | (state[0] or {}) | state[1]).items():
            setattr(self, name, value)


refuse_call(TaskSpec, "delay", SPEC_ADVICE)


def maker_of(spec: TaskSpec[Any]) -> Any:
    """The task of an app that has made a spec, with its options. None for a spec that was made by
    hand, or copied."""
    return getattr(spec, "_maker", None)


def set_maker(spec: TaskSpec[Any], task: Any) -> None:
    """Notes which task has made a spec."""
    spec._maker = task  # type: ignore[attr-defined]


def call_of(spec: TaskSpec[Any]) -> tuple[Sequence[Any], Mapping[str, Any]] | None:
    """Returns the positional and keyword arguments of a spec that a workflow has made."""
    return getattr(spec, "_call_arguments", None)


def set_call(spec: TaskSpec[Any], call: tuple[Sequence[Any], Mapping[str, Any]]) -> None:
    """Notes the arguments from which a spec was made."""
    spec._call_arguments = call  # type: ignore[attr-defined]


def _compile_options_set_in() -> Callable[[TaskSpec], dict[str, Any]]:
    """A function that returns the options of a spec that are not at their defaults. It has a line
    for each, because a loop would take as long as all the rest of a submit."""
    names: dict[str, Any] = {name: one.default for name, one in OPTIONS.items()}
    lines = ["def options_set_in(spec):", "found = {}"]
    for name, default in names.items():
        known = None if default is None else name
        value = f"spec.{name}"
        if name == "delay":  # past `refuse_call`, unless a subclass may have replaced the field
            value = "(spec._delay if type(spec) is TaskSpec else spec.delay)"
        lines.append(f"if {value} is not {known}: found[{name!r}] = {value}")
    names["TaskSpec"] = TaskSpec
    exec("\n  ".join([*lines, "return found"]), names)  # noqa: S102
    return names["options_set_in"]  # type: ignore[no-any-return]


options_set_in = _compile_options_set_in()


def make_command(queue: str, payload: bytes, name: str, options: Mapping[str, Any]) -> Submit:
    """The command. Its id is made here, so that every repeat names the same task. A task without
    terms is a `SubmitTask`, which every cluster accepts.

    Raises TypeError or ValueError if a value cannot be converted, and InvalidRequest if the
    protocol does not allow it. The message names the option.
    """
    if not options:
        plain: SubmitTask | None = _row.make(new_task_id(), queue, name, payload)
        if plain is not None:
            return plain
    payload = payload if type(payload) is bytes else as_bytes(payload, "payload")
    values = [None, queue, name, payload, *_DEFAULTS]
    terms: dict[str, str] = {}
    if not _ALIASES.isdisjoint(options):
        options = without_aliases(options, OPTIONS)
    for option, value in options.items():
        if option not in _WIRE:
            raise unexpected("submit", option)
        default, wire, convert, position = _WIRE[option]
        if value is default:
            continue
        if position is not None:
            values[position] = convert(value, option)
        elif text := str(convert(value, option)):
            terms[wire] = text
    if options.get("delay") is not None and options.get("run_at") is not None:
        raise ValueError("delay: cannot be combined with run_at or at")
    values[0] = values[0] or new_task_id()
    # Checked before it is sent: a node refuses the whole frame if one of its tasks is invalid.
    try:
        command: SubmitTask = _row.make(*values) or _row.parse(all_exact(values))
    except ValueError as error:
        why = _wrong_duration(values) or error
        raise InvalidRequest(ErrorCode.INVALID_REQUEST.value, f"submit: {why}") from None
    return with_terms(command, terms) if terms else command


def _wrong_duration(values: list[Any]) -> str:
    """What is wrong with a duration among the fields of a `SubmitTask`, or ""."""
    for option, (_, wire, convert, position) in _WIRE.items():
        if convert is not duration_ms or position is None:
            continue
        if why := outside_range(values[position], option, SubmitTask, wire):
            return why
    return ""


def as_bytes(value: object, name: str) -> bytes:
    """A payload, or a value of a map. Raises TypeError naming the argument `name`."""
    if isinstance(value, (bytes, bytearray, memoryview)):
        return bytes(value)
    raise TypeError(f"{name}: must be bytes, not {type(value).__name__}; encode it first")


def as_spec(task: TaskSpec | Mapping[str, Any]) -> TaskSpec:
    """A spec, or one with these fields."""
    return task if isinstance(task, TaskSpec) else TaskSpec(**task)


def as_request(command: Submit) -> Submit | Enqueue:
    """The request that submits one task. An atomic `Enqueue` is refused as a whole."""
    return Enqueue([command], True) if type(command) is NewTask else command


def task_in(reply: Submitted | BatchReply) -> tuple[bytes, bool]:
    """From the reply to that request: the task's id, and whether it is an earlier task."""
    if isinstance(reply, Submitted):
        return reply.task_id, False
    ((_, (task_id, joined)),) = reply.answers
    return task_id, joined


def as_command(spec: TaskSpec | Mapping[str, Any]) -> Submit | InvalidRequest:
    """The command of a spec, or, as a value, the error."""
    try:
        return as_spec(spec).command()
    except InvalidRequest as error:
        return error
    except (TypeError, ValueError) as error:
        return InvalidRequest(ErrorCode.INVALID_REQUEST.value, f"submit: {error}")
