"""Gives helpful errors to users who call the methods of other task queues out of habit.

Each table maps method names from Celery, Dramatiq, RQ, Huey and Django's tasks to advice on what to
write in taskq. For example, `task.delay()` raises an AttributeError that suggests `.submit(...)`.
"""

from collections.abc import Callable, Mapping
from typing import Any, NoReturn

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
_SPEC_ADVICE = (
    "task.s(...) and task.spec(...) only describe a task, for a schedule or a graph. To run it, "
    "write task.submit(...) or task.options(...).submit(...)"
)
SPEC_HABITS = {
    **dict.fromkeys(("apply_async", "send", "enqueue", "submit", "submit_async"), _SPEC_ADVICE),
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


def advises[Class: type](habits: Mapping[str, str]) -> Callable[[Class], Class]:
    """Returns a class decorator that adds the advice in `habits` to AttributeError messages."""

    def missing(self: object, name: str) -> NoReturn:
        advice = f"; {habits[name]}" if name in habits else ""
        text = f"{type(self).__name__!r} object has no attribute {name!r}{advice}"
        # Python searches `obj` for a "Did you mean" suggestion. A dummy object suppresses that.
        searched = Ellipsis if advice else self
        raise AttributeError(text, name=name, obj=searched)

    def decorate(cls: Any) -> Any:
        # `__getattr__` is attached here, where type checkers do not see it. In the class body, it
        # would make them accept every attribute name.
        cls.__getattr__ = missing
        return cls

    return decorate
