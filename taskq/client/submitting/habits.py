"""What to write in place of the methods of Celery, Dramatiq, RQ, Huey and Django's tasks."""

from __future__ import annotations

import dis
import sys
from collections.abc import Callable, Mapping
from typing import Any, NoReturn, TypeVar

Class = TypeVar("Class", bound=type)

SUBMIT_HABITS = {
    **dict.fromkeys(("delay", "send", "enqueue"), "write .submit(...)"),
    "aenqueue": "write .submit_async(...)",
    **dict.fromkeys(
        ("apply_async", "send_with_options", "schedule", "using"),
        "write .options(delay=..., run_at=..., queue=...).submit(...)",
    ),
}
TASK_HABITS = {
    **SUBMIT_HABITS,
    **dict.fromkeys(("si", "signature", "message"), "write .spec(...)"),
    **dict.fromkeys(("apply", "call", "call_local"), "to run a task here, call it like a function"),
    **dict.fromkeys(("get", "result"), "write .submit(...).result(timeout=...)"),
    **dict.fromkeys(("AsyncResult", "get_result"), "write app.handle(id)"),
    "request": "write taskq.current_task()",
    "retry": "raise taskq.Retry() in the function",
}
SPEC_ADVICE = (
    "task.s(...) and task.spec(...) only describe a task, for a schedule or a graph. To run it, "
    "write task.submit(...) or task.options(...).submit(...)"
)
SPEC_HABITS = {
    **dict.fromkeys(("apply_async", "send", "enqueue", "submit", "submit_async"), SPEC_ADVICE),
    **dict.fromkeys(("set", "options"), "put the options first: task.options(...).spec(...)"),
}
HANDLE_HABITS = {
    **dict.fromkeys(("get", "get_result", "return_value", "wait"), "write .result(timeout=...)"),
    **dict.fromkeys(
        ("ready", "state", "successful", "failed", "get_status", "is_finished", "refresh"),
        "write .status(), and read its state",
    ),
    "revoke": "write .cancel()",
}


def advises(habits: Mapping[str, str]) -> Callable[[Class], Class]:
    """Decorates a class, so that the AttributeError for each of these names has its advice."""

    def missing(self: object, name: str) -> NoReturn:
        advice = f"; {habits[name]}" if name in habits else ""
        text = f"{type(self).__name__!r} object has no attribute {name!r}{advice}"
        # With an object of our choice, Python does not add a similar name to the advice.
        raise AttributeError(text, name=name, obj=... if advice else self)

    def decorate(kind: Any) -> Any:
        kind.__getattr__ = missing  # in the class's body, type checkers would allow every name
        return kind

    return decorate


def refuse_call(kind: type, name: str, advice: str) -> None:
    """Gives advice for `instance.name(...)`, where the name is that of a slot.

    Python would say "'NoneType' object is not callable". Programs rely on that None, so only the
    caller's instruction can tell a call from a read. `_name` reads the slot without this check.
    """
    slot = vars(kind)[name]

    def read(self: object) -> Any:
        caller = sys._getframe(1)
        operation, argument = caller.f_code.co_code[caller.f_lasti : caller.f_lasti + 2]
        if sys.version_info >= (3, 12):
            is_call = dis.opname[operation] == "LOAD_ATTR" and argument & 1
        else:
            is_call = dis.opname[operation] == "LOAD_METHOD"
        if is_call:
            raise TypeError(f"{kind.__name__}.{name} is an option, not a method; {advice}")
        return slot.__get__(self)

    setattr(kind, f"_{name}", slot)
    setattr(kind, name, property(read, slot.__set__, slot.__delete__))
