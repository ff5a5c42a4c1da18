"""`ReviewWorker`: what a running worker should know about the other workers."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from taskq import levels
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.live.scope import KeyScope, covers
from taskq.machine.live.state import State
from taskq.machine.schedules.memory import APP, Schedules
from taskq.machine.schedules.programs import remembers_empty_apps
from taskq.machine.schedules.roster import Group, Roster
from taskq.messages.schedules import RIVAL_COUNT_MAX, Review, ReviewWorker, Rival
from taskq.text.refusal_text import RAISE_LEVEL_ADVICE

_TOO_EARLY = refuse(
    ErrorCode.UNKNOWN_MESSAGE,
    f"ReviewWorker needs feature level {levels.RUNNING_CODE}: {RAISE_LEVEL_ADVICE}",
)


def review_worker(state: State, question: ReviewWorker, scope: KeyScope | None) -> Review | Refusal:
    """Says whether the worker should declare again, and which other apps take its tasks."""
    if state.lacks(levels.RUNNING_CODE):
        return _TOO_EARLY
    if state.view.get(APP + question.app.encode()) is None and not remembers_empty_apps(state):
        return Review()
    roster = state.memory(Schedules).rosters.load(question.app)
    rivals = list(_rivals(state, question, roster, scope))
    return Review(roster.wants(state, question.worker_id), rivals)


def _rivals(
    state: State, question: ReviewWorker, roster: Roster, scope: KeyScope | None
) -> Iterator[Rival]:
    """Yields the other apps whose live workers have a task of this worker in one of its queues."""
    group = roster.group_of(question.worker_id)
    if group is None:
        return
    tasks = set(group.tasks)
    is_local = roster.is_local(question.worker_id)
    for neighbour in islice(_neighbours(state, question.app, group, scope), RIVAL_COUNT_MAX):
        theirs = state.memory(Schedules).rosters.load(neighbour.app)
        for other in theirs.live_groups(state):
            if is_local and all(map(theirs.is_local, other.workers)):
                continue  # `taskq up` has replaced it, and the app has got another name
            if neighbour.queue in other.queues and not tasks.isdisjoint(other.tasks):
                yield neighbour
                break


def _neighbours(state: State, app: str, group: Group, scope: KeyScope | None) -> Iterator[Rival]:
    """Yields the other apps that may have workers in the group's queues."""
    for queue in group.queues:
        if covers(scope, queue):
            for other_app in state.memory(Schedules).rosters.apps_in(queue):
                if other_app != app:
                    yield Rival(other_app, queue)
