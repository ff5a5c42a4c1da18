"""Decides whether a declaration with unknown arguments is a new undo, or a changed stored one.

Storing a changed undo would refund twice, and omitting a new one would lose a refund. So such a
declaration is *held* until the code shows what it is. It then has one of three fates:

- It is *paired* with the stored undo at its place, if its work is stored. That undo stands for it.
- It is stored as a new undo, if no undeclared undo of its task can be its earlier version.
- The run stops, and the workflow waits for code that fits.

Nothing records a pair. Every run finds it again. `undo_places.py` compares the places.
"""

from collections import Counter, defaultdict
from collections.abc import Callable
from typing import TYPE_CHECKING

from taskq.messages.steps import Restart
from taskq.workflows.inferred.shields import Caller
from taskq.workflows.runs.compensation.declaration import Declaration, Declared, function_of
from taskq.workflows.runs.compensation.undo_places import Held, Trail, UndoPlaces
from taskq.workflows.runs.errors import Suspended
from taskq.workflows.runs.records.history import LAST
from taskq.workflows.runs.records.undo_log import Undo

if TYPE_CHECKING:
    from taskq.workflows.runs.run import Run

_ADVICE = (
    "If it reverses the same work, give it options(check_arguments=False). Otherwise declare the "
    "stored undo ahead of it. Then redrive the task."
)
_NO_TRAIL = Trail()


class ChangedUndos:
    """The held declarations of one run.

    - `declared`: `UndoMatcher.declared`, to which the pairs are added.
    - `add`: stores a declaration and its serialized task as a new undo.
    """

    def __init__(
        self, run: Run, declared: dict[int, int], add: Callable[[Declared, bytes], None]
    ) -> None:
        self._run = run
        self._declared = declared
        self._add = add
        self._places = UndoPlaces(run)
        self._held: list[Held] = []
        # Whether the code has declared anything since `_held` was last examined.
        self._has_news = False
        # The paired declarations, by the serials of their undos.
        self._pairs: dict[int, Held] = {}
        # Each caller's declarations since its last step or child, as their task names and the
        # caller's last wait. Those that cover earlier work are left out.
        self._recent: defaultdict[Caller, list[tuple[str, int]]] = defaultdict(list)
        # Each caller's held declarations since that step or child.
        self._recent_held: defaultdict[Caller, list[Held]] = defaultdict(list)
        self._trails: dict[Caller, Trail] = {}
        # Whether a declaration has stopped the run.
        self.has_stopped = False

    @property
    def paired(self) -> list[int]:
        """The serials of the stored undos that stand for declarations with other values."""
        return list(self._pairs)

    # --- following the code -----------------------------------------------------------------------

    def count_in(self, declaration: Declaration) -> None:
        """Records any declaration, before it is matched."""
        self._has_news = True
        if not declaration.covered_step and self._places:
            caller = self._run.cancel.caller()
            self._recent[caller].append((declaration.name, caller.last_wait))

    def found(self, undo: Undo) -> None:
        """Records that the code has declared a stored undo."""
        self._places.declared(undo)
        if held := self._pairs.pop(undo.serial, None):
            self._places.unpair(undo)
            if undo.serial in self._run.undos.log.pending:
                self._held.append(held)
                self._has_news = True

    def hold(self, declared: Declared, task: bytes) -> bool:
        """Holds a declaration with unknown arguments. Returns False if it is certainly new."""
        if not self._places.has_orphan(function_of(declared.declaration.name)):
            return False
        run = self._run
        caller = run.cancel.caller()
        place = self._trail_of(caller), run.steps.position, caller.last_wait
        held = Held(
            declared, task, *place, run.steps.is_replaying, declared.declaration.covered_step
        )
        self._held.append(held)
        self._recent_held[caller].append(held)
        return True

    def work_reached(self, name: str) -> None:
        """Records that the code has reached a step or child, which follows the recent undos."""
        if not (self._places or self._held):
            return
        run = self._run
        stored = run.history.steps.get(name)
        made = LAST if stored is None else stored.made
        caller = run.cancel.caller()
        self._trails[caller] = Trail(
            made, run.steps.position, self._trail_of(caller).up_to(made - 1)
        )
        # The work of a declaration may begin in an asyncio task that its caller has created.
        declarer: Caller | None = caller
        while declarer is not None:
            recent = self._recent.pop(declarer, [])
            if declarer in self._recent_held:
                self._precede(self._recent_held.pop(declarer), recent, name, made)
            declarer = declarer.creator
        if stored is None and run.undos.commit is not None and not run.cancel.number:
            # Once the commit has begun, a stop would leave it in doubt.
            self.before_new_work()
            if self.has_stopped:
                raise Suspended

    def _precede(
        self, all_held: list[Held], recent: list[tuple[str, int]], name: str, made: int
    ) -> None:
        """Records which work follows some held declarations."""
        last_wait = self._run.cancel.caller().last_wait
        counts = Counter((function_of(task), wait) for task, wait in recent)
        for held in all_held:
            held.next_made = made
            held.has_neighbour = counts[held.function, held.last_wait] > 1
            if made == LAST and last_wait == held.last_wait:
                held.new_work = name
                if held.covered_step == self._run.undos.shields.first_step():
                    held.covered_step = ""  # Its block goes on, so it may precede its work.

    def _trail_of(self, caller: Caller | None) -> Trail:
        while caller is not None and caller not in self._trails:
            caller = caller.creator
        return _NO_TRAIL if caller is None else self._trails[caller]

    # --- deciding ---------------------------------------------------------------------------------

    def before_new_work(self) -> None:
        """Decides about the declarations that the work may need. Halts the run if it cannot."""
        run = self._run
        cancel = run.cancel
        if not (self._places or self._held):
            return
        if cancel.number and not cancel.is_raised and not cancel.shield():
            return  # The cancellation is raised in place of the work.
        if self._held and self._has_news:
            self._has_news = False
            self._decide(is_ending=cancel.is_raised)
            # A replay may yet reach the rivals of the others.
            self._stop_at([held for held in self._held if not held.is_for_stored_work])
        if self._held and not run.is_halted and not run.steps.is_replaying:
            # These reverse finished work, and a later run might end before it declares them.
            self._stop_at([held for held in self._held if held.covered_step])
        if self._places and not run.is_halted:
            self._places.note_overtaken(cancel.caller().last_wait)

    def committed(self, indices: range) -> None:
        """Discards the held declarations that a commit drops. Their pairs are dropped, too."""
        self._places.forget_dropped()
        self._pair(is_ending=False)
        self._held = [
            held
            for held in self._held
            if held.declared.index not in indices or held.declared.declaration.always
        ]

    def conclude(self, error: BaseException | None) -> None:
        """Decides about all declarations, because the function has exited. May halt the run."""
        if not self._held or self.has_stopped:
            return
        run = self._run
        undos = run.undos
        has_returned = error is None and not run.is_halted
        is_success = (has_returned and not run.cancel.is_raised) or isinstance(run.report, Restart)
        has_failed = error is not None and not run.is_halted and undos.is_failure(error)
        # A cancelled workflow runs its undos even after a bug.
        is_ending = bool(is_success or has_failed or undos.ending or run.cancel.number)
        self._decide(is_ending=is_ending)
        if is_success:
            self._stop_at([held for held in self._held if held.declared.declaration.always])
            return
        # A run that is suspended before the end of its replay may not have reached the rivals.
        is_waiting_at_end = run.report is not None and not run.steps.is_replaying
        if is_ending or is_waiting_at_end:
            self._stop_at(self._held)

    def uncovered_steps(self) -> set[str]:
        """Returns the first steps of the `shield()` blocks whose undos are held, and not stored."""
        return {held.covered_step for held in self._held} - {""}

    def _decide(self, *, is_ending: bool) -> None:
        """Pairs or stores the held declarations. Those that remain are unclear so far."""
        places = self._places
        places.forget_dropped()
        self._pair(is_ending=is_ending)
        unclear = []
        for held in self._held:
            could_pair = held.is_for_stored_work or is_ending
            if (could_pair and places.shares_place(held)) or places.has_rival(held):
                unclear.append(held)
            else:
                self._add(held.declared, held.task)
        self._held = unclear

    def _pair(self, *, is_ending: bool) -> None:
        """Pairs the declarations whose work is stored.

        If the workflow is ending, no work follows the others, so the same holds for them.
        """
        ready = [held for held in self._held if held.is_for_stored_work or is_ending]
        paired = set()
        # The places of asyncio tasks overlap. This order finds as many pairs as possible.
        for held in sorted(ready, key=lambda held: held.next_made):
            if undo := self._places.pair(held):
                self._pairs[undo.serial] = held
                self._declared[undo.serial] = held.declared.index
                paired.add(held)
        self._held = [held for held in self._held if held not in paired]

    def _stop_at(self, unclear: list[Held]) -> None:
        """Halts the run if any declaration is unclear."""
        if not unclear:
            return
        self.has_stopped = True
        self._run.undos.ending = None
        name = unclear[0].declared.declaration.name
        problem = f"The undo {name} has other arguments than before."
        self._run.steps.stop(problem, _ADVICE)
