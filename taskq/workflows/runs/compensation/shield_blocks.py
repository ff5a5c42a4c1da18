"""Finds the earlier steps that an undo in a `taskq.shield()` block may reverse.

An undo that needs the result of its work is declared after that work, in the same block. A redrive
after the rollback must not keep that result, so the undo's entry names the block's first step.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from taskq.workflows.runs.records.history import LAST, History


class _Block:
    """One `taskq.shield()` block."""

    def __init__(self, owner: ShieldBlocks) -> None:
        self.owner = owner
        # The step or child of the block that was stored first. Among concurrent steps, that need
        # not be the one that began first. Empty until one is stored.
        self.first_step = ""
        # The `Step.made` of that step, or `LAST` if this run has stored it.
        self._first_made = LAST

    def add(self, name: str, made: int) -> None:
        """Adds a stored step or child."""
        if not self.first_step or made < self._first_made:
            self.first_step = name
            self._first_made = made


# The blocks around the running code, innermost first. An asyncio task inherits its creator's.
_open_blocks: ContextVar[tuple[_Block, ...]] = ContextVar("taskq_shield_blocks", default=())


class ShieldBlocks:
    """The `taskq.shield()` blocks of one run."""

    def __init__(self, history: History) -> None:
        self._history = history
        # The blocks around each step or child that has begun but is not stored yet, by its name.
        self._around_new: dict[str, list[_Block]] = {}

    @contextmanager
    def block(self) -> Iterator[None]:
        """Wraps one block."""
        outer = _open_blocks.get()
        _open_blocks.set((_Block(self), *outer))
        try:
            yield
        finally:
            _open_blocks.set(outer)

    def work_reached(self, name: str) -> None:
        """Records that the code has reached a step or child."""
        if not _open_blocks.get():
            return
        stored = self._history.steps.get(name)
        if stored is None:
            self._around_new[name] = self._around_caller()
            return
        for block in self._around_caller():
            block.add(name, stored.made)

    def work_stored(self, name: str) -> None:
        """Records that this run stores a step or child."""
        for block in self._around_new.pop(name, ()):
            block.add(name, LAST)

    def first_step(self) -> str:
        """Returns the first step of the caller's innermost block that has one, or else ""."""
        return next((block.first_step for block in self._around_caller() if block.first_step), "")

    def _around_caller(self) -> list[_Block]:
        # If a step calls a workflow directly, that run also sees the blocks of the step's run.
        return [block for block in _open_blocks.get() if block.owner is self]
