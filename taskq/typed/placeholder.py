"""Defines the placeholder for an argument whose value is not known yet.

In a graph of tasks, one task can take the result of another as an argument. While the graph is
being declared, a placeholder represents that result.
"""

from typing import NoReturn

_ADVICE = (
    "stands for the result of a part of a graph, which has not run yet. Pass it whole to "
    "task.spec(...), or write a workflow"
)


class Placeholder:
    """Represents the future result of `source`, which is a part of a graph.

    A placeholder is accepted for any annotation, and argument conversion leaves it unchanged. Using
    it like a real value raises an error that explains the mistake.
    """

    __slots__ = ("source",)

    def __init__(self, source: object) -> None:
        self.source = source

    def __repr__(self) -> str:
        return f"<value of {self.source!r}>"

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(f"cannot read .{name}: this placeholder {_ADVICE}")

    def __eq__(self, other: object) -> bool:
        if self is not other:
            self._refuse()
        return True

    __hash__ = object.__hash__

    def _refuse(self, *_: object) -> NoReturn:
        raise TypeError(f"{self!r} {_ADVICE}")

    # Type checkers see a placeholder as the real result, so they cannot catch these operations.
    __str__ = _refuse
    __format__ = _refuse
    __bool__ = _refuse
    __len__ = _refuse
    __iter__ = _refuse
    __getitem__ = _refuse
    __add__ = _refuse
    __radd__ = _refuse
    __sub__ = _refuse
    __rsub__ = _refuse
    __mul__ = _refuse
    __rmul__ = _refuse
    __truediv__ = _refuse
