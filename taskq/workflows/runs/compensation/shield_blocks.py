"""Follows the `taskq.shield()` blocks of a run, which may declare undos for their earlier steps.

An undo that needs the result of its work is declared after that work, in the same block. A block
is identified by its first stored step. That has two uses:

- A redrive after the rollback must not keep that result, so the undo's entry names the step.
- If a bug ends a run between the step and the end of its block, an undo may be missing. The block
  is then *broken*, and the undo log is in doubt until a run has passed the block. So it is if
  a run ends before it can tell whether the block's undo is new (`changed_undos.py`).

A bug can also end a replay before it reaches the block. So a workflow with an undo log stores a
note when it is suspended or retried inside a block, and another when it leaves that block. Both
are turn notes, which do not count towards the limit of steps.
"""

from collections.abc import Iterator, Set
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING

from taskq.functions.rules import NoRetry, Retry
from taskq.messages.steps import Restart
from taskq.workflows.runs.errors import CancelRequested, causes, leaves
from taskq.workflows.runs.records.history import LAST
from taskq.workflows.runs.records.turn_notes import turn_note_name
from taskq.workflows.runs.records.undo_log import Event, Happened

if TYPE_CHECKING:
    from taskq.workflows.runs.run import Run

# The suffixes of the two notes, after the name of the block's first step.
_OPEN = turn_note_name("", "shield open")
_LEFT = turn_note_name("", "shield left")


class _Block:
    """One `taskq.shield()` block."""

    def __init__(self, owner: ShieldBlocks) -> None:
        self.owner = owner
        # The step or child of the block that was stored first. Among concurrent steps, that need
        # not be the one that began first. Empty until one is stored.
        self.first_step = ""
        # The `Step.made` of that step, or `LAST` if this run has stored it.
        self._first_made = LAST
        # The exceptions that have ended the block, and that count as bugs.
        self.bugs: list[BaseException] = []
        # Whether the block has declared an undo, and has not committed since.
        self.has_undo = False

    def add(self, name: str, made: int) -> None:
        """Adds a stored step or child."""
        if not self.first_step or made < self._first_made:
            self.first_step = name
            self._first_made = made


# The blocks around the running code, innermost first. An asyncio task inherits its creator's.
_open_blocks: ContextVar[tuple[_Block, ...]] = ContextVar("taskq_shield_blocks", default=())


class ShieldBlocks:
    """The `taskq.shield()` blocks of one run."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._history = run.history
        # The blocks around each step or child that has begun but is not stored yet, by its name.
        self._around_new: dict[str, list[_Block]] = {}
        # The blocks that are open, or that a bug or the end of the run has interrupted.
        self._unfinished: set[_Block] = set()
        # The first steps of the broken blocks. They are known once the function has ended.
        self._broken: list[str] = []
        # The run's position when a block with an undo last ended, having deferred the cancellation.
        self._deferred_until: int | None = None

    @contextmanager
    def block(self) -> Iterator[None]:
        """Wraps one block."""
        run = self._run
        outer = _open_blocks.get()
        block = _Block(self)
        self._unfinished.add(block)
        _open_blocks.set((block, *outer))
        try:
            yield
        except Exception as error:
            block.bugs = list(filter(self._is_bug, leaves(error)))
            raise
        finally:
            _open_blocks.set(outer)
            if not run.is_halted:
                self._leave(block)
        if block.has_undo and 0 < run.cancel.number < run.steps.position:
            self._deferred_until = run.steps.position

    @property
    def has_just_deferred_cancel(self) -> bool:
        """Whether a block with an undo has deferred the cancellation, and no result has followed.

        After any other block or result, the next block may be a refund, which must not be skipped.
        """
        return self._deferred_until == self._run.steps.position

    def set_has_undo(self, *, has_undo: bool) -> None:
        """Records that the caller has declared an undo, or has dropped its undos by a commit."""
        for block in self._around_caller():
            block.has_undo = has_undo

    def _leave(self, block: _Block) -> None:
        if not (block.bugs and block.first_step):
            self._unfinished.remove(block)
        step = block.first_step
        # An outer block with the same first step shares the notes, and has not ended yet.
        if self._is_noted_open(step) and self.first_step() != step:
            self._run.exchange.note_once(step + _LEFT)

    def _is_noted_open(self, step: str) -> bool:
        """Returns whether an earlier run has ended in a block, and no run has left it since."""
        notes = self._history.turn_notes
        is_left = step + _LEFT in notes or self._run.exchange.has_note(step + _LEFT)
        return step + _OPEN in notes and not is_left

    def _is_bug(self, error: BaseException) -> bool:
        is_cancellation = any(isinstance(leaf, CancelRequested) for leaf in leaves(error))
        return not (is_cancellation or self._run.undos.is_failure(error))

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

    # --- broken blocks ----------------------------------------------------------------------------

    @property
    def is_broken(self) -> bool:
        """Whether this run has ended with a broken block."""
        return bool(self._broken)

    @property
    def advice(self) -> str:
        """What to do about the broken blocks. Empty if there is none."""
        if not self._broken:
            return ""
        return (
            f"The taskq.shield() block of {self._broken[0]!r} is unfinished, so a cancellation "
            "cannot end the workflow until a run passes it. Fix the code, and redrive the task."
        )

    def conclude(self, error: BaseException | None) -> None:
        """Records which blocks the run leaves unfinished. `error` has ended the function."""
        run = self._run
        log = run.undos.log
        if not (self._unfinished or log.length) or log.ending or run.undos.ending:
            return
        if run.exchange.is_cut_off:
            return
        failure = run.failure
        if failure and (isinstance(failure, NoRetry) or run.final_errors.includes(failure)):
            self._break(failure, is_bug=True)  # taskq has refused the workflow's code.
        elif failure or run.report is not None:  # The task is retried or suspended.
            self._note_open_blocks()
            self.end_doubts()
        elif error is not None:
            if not isinstance(error, Exception):  # The run was stopped.
                return
            self._break(error, is_bug=self._is_bug(error))
        elif run.cancel.is_raised:
            self._break(None, is_bug=False)
        else:
            self._record_passed(log.broken_shields)

    def end_doubts(self) -> None:
        """Records that the code has passed the blocks that earlier runs have left broken."""
        broken = self._run.undos.log.broken_shields - self._open_steps()
        self._record_passed({step for step in broken if not self._is_ahead(step)})

    def _note_open_blocks(self) -> None:
        run = self._run
        if run.undos.log.length and not isinstance(run.report, Restart):
            for step in sorted(self._open_steps()):
                if step + _OPEN not in self._history.turn_notes:
                    run.exchange.note_once(step + _OPEN)

    def _open_steps(self) -> set[str]:
        """Returns the first steps of the blocks that the code is still in."""
        return {block.first_step for block in self._unfinished if not block.bugs} - {""}

    def _break(self, error: BaseException | None, *, is_bug: bool) -> None:
        """Finds and records the broken blocks of a run that has failed or was cancelled."""
        undos = self._run.undos
        broken = set(filter(self._is_ahead, self._left_by_earlier_runs()))
        if undos.matcher.changes is not None:
            broken |= undos.matcher.changes.uncovered_steps()
        errors = [] if error is None else causes(error) if is_bug else list(leaves(error))
        for block in self._unfinished:
            # A block without a bug of its own is still open, and the end of the run cuts it off.
            is_cut_off = is_bug and not block.bugs and undos.log.length > 0
            if block.first_step and (is_cut_off or any(bug in errors for bug in block.bugs)):
                broken.add(block.first_step)
        self._record_passed(undos.log.broken_shields - broken)
        self._broken = sorted(broken)
        if undos.log.length:  # Otherwise a cancellation leaves the dead workflow as it is.
            for step in sorted(broken - undos.log.broken_shields):
                undos.record(Event(Happened.SHIELD_BROKE, step))
        if broken and error is not None:
            error.add_note(self.advice)
            # A run that taskq has failed has its own advice, and a Retry may repeat without end.
            if self._run.failure is None and not isinstance(error, Retry):
                self._run.redrive.note_stop(self.advice)

    def _left_by_earlier_runs(self) -> Iterator[str]:
        """Yields the first steps of the blocks that earlier runs have not finished."""
        yield from self._run.undos.log.broken_shields
        opened = (name for name in self._history.turn_notes if name.endswith(_OPEN))
        yield from filter(self._is_noted_open, (name.removesuffix(_OPEN) for name in opened))

    def _is_ahead(self, step: str) -> bool:
        """Returns whether the replay has yet to reach a step."""
        steps = self._run.steps
        return step not in steps.used and steps.is_replaying

    def _record_passed(self, steps: Set[str]) -> None:
        for step in sorted(steps):
            self._run.undos.record(Event(Happened.SHIELD_PASSED, step))
