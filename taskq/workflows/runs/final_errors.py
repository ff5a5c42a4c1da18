"""Remembers which exceptions in a workflow are *final*, because a retry would only repeat them.

Examples are the stored error of a step, and an invalid call of one of taskq's functions.
"""

from collections.abc import Sequence
from typing import NamedTuple

from taskq.workflows.runs.errors import causes, leaves


class _FinalError(NamedTuple):
    """An error that a retry would only repeat."""

    error: BaseException  # Kept alive, because `FinalErrors` uses its `id()` as a key.
    steps: Sequence[str]  # The steps in which the error is stored, if any.


class FinalErrors:
    """The final errors of one call of a workflow's function. `Run.final` adds them."""

    def __init__(self) -> None:
        self._by_id: dict[int, _FinalError] = {}

    def add(self, error: BaseException, steps: Sequence[str]) -> None:
        """Marks an error as final. `steps` names the steps in which it is stored, if any."""
        self._by_id[id(error)] = _FinalError(error, steps)

    def includes(self, error: BaseException) -> bool:
        """Returns whether an exception is final, or is a group with a final member."""
        return any(id(leaf) in self._by_id for leaf in leaves(error))

    def is_stored(self, error: BaseException) -> bool:
        """Returns whether an exception is the stored error of a step, a child or a wait."""
        return id(error) in self._by_id and bool(self._by_id[id(error)].steps)

    def failed_steps(self, error: BaseException | None) -> list[str]:
        """Returns the names of the steps whose stored errors have led to an exception."""
        return [name for names in self.steps_by_cause(error) for name in names]

    def steps_by_cause(self, error: BaseException | None) -> list[Sequence[str]]:
        """Returns the step names of each final error among the causes of an exception."""
        if error is None:
            return []
        return [self._by_id[id(cause)].steps for cause in causes(error) if id(cause) in self._by_id]

    def raised_steps(self) -> set[str]:
        """Returns the names of all steps whose stored errors the code has received."""
        return {name for final in self._by_id.values() for name in final.steps}
