"""Answers `ReviewWorker`, the query with which a worker polls for changes among other workers.

The answer says whether the worker should declare its app's schedules again. It also lists *rivals*:
other apps that serve one of the worker's queues and have a task of the same name. Their workers
could claim tasks that were meant for this app.

Both facts come from the rosters of running workers (`roster.py`).
"""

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
    """Returns whether the worker should declare again, and the rivals of its app."""
    if state.lacks(levels.RUNNING_CODE):
        return _TOO_EARLY
    if state.view.get(APP + question.app.encode()) is None and not remembers_empty_apps(state):
        return Review()  # The cluster would not record this app, so declaring again is useless.
    roster = state.memory(Schedules).rosters.load(question.app)
    rivals = list(_rivals(state, question, roster, scope))
    return Review(roster.wants(state, question.worker_id), rivals)


def _rivals(
    state: State, question: ReviewWorker, roster: Roster, scope: KeyScope | None
) -> Iterator[Rival]:
    """Yields the rivals of the asking worker. Examines at most `RIVAL_COUNT_MAX` candidates."""
    group = roster.group_of(question.worker_id)
    if group is None:
        return
    tasks = set(group.tasks)
    is_local = roster.is_local(question.worker_id)
    for neighbour in islice(_neighbours(state, question.app, group, scope), RIVAL_COUNT_MAX):
        other_roster = state.memory(Schedules).rosters.load(neighbour.app)
        for other_group in other_roster.live_groups(state):
            if is_local and all(map(other_roster.is_local, other_group.workers)):
                # Local workers are those of `taskq up`, which runs one app at a time. The other app
                # is therefore this app under a former name.
                continue
            if neighbour.queue in other_group.queues and not tasks.isdisjoint(other_group.tasks):
                yield neighbour
                break


def _neighbours(state: State, app: str, group: Group, scope: KeyScope | None) -> Iterator[Rival]:
    """Yields the other apps that may serve the group's queues, if the API key covers the queue."""
    for queue in group.queues:
        if covers(scope, queue):
            for other_app in state.memory(Schedules).rosters.apps_in(queue):
                if other_app != app:
                    yield Rival(other_app, queue)
