"""An argument whose value is not known yet."""

from __future__ import annotations

from typing import Any, NoReturn

_ADVICE = (
    "stands for the result of a part of a graph, which has not run yet. Pass it whole to "
    "task.spec(...), or write a workflow"
)


class Placeholder:
    """Stands for the result of `source`. It fits every annotation, and stays as it is in the data
    of an argument."""

    __slots__ = ("source",)

    def __init__(self, source: object) -> None:
        self.source = source

    def __repr__(self) -> str:
        return f"<value of {self.source!r}>"

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(f"cannot read .{name}: this placeholder {_ADVICE}")

    def __eq__(self, other: object) -> bool:
        return self is other or self._refuse()

    __hash__ = object.__hash__

    def _refuse(self, *_: Any) -> NoReturn:
        raise TypeError(f"{self!r} {_ADVICE}")

    # Type checkers take it for the result, so they allow all of these.
    __str__ = __format__ = __bool__ = __len__ = __iter__ = __getitem__ = _refuse
    __add__ = __radd__ = __sub__ = __rsub__ = __mul__ = __rmul__ = __truediv__ = _refuse
