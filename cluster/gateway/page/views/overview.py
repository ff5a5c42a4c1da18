"""The views of the cluster as a whole."""

from __future__ import annotations

from typing import Any

from cluster.gateway.page.asking import Asked, Asker
from cluster.gateway.page.survey import Survey
from cluster.gateway.page.views.failures import failure_groups
from cluster.gateway.page.views.queues import past_of, queue_rows, urgency

# Queues and failures on the first view.
SHOWN_COUNT = 8
# Failed tasks that the first view groups.
FAILURES_SEEN_MAX = 1_000


async def head(_asker: Asker, _survey: Survey, _asked: Asked) -> dict[str, Any]:
    """Nothing but the head, for views whose content is read page by page (`scans.py`)."""
    return {}


async def overview(asker: Asker, survey: Survey, _asked: Asked) -> dict[str, Any]:
    """The queues with most to do, what fails, and the members."""
    chosen = sorted(survey.queues, key=urgency(survey))[:SHOWN_COUNT]
    return {
        "past": past_of(survey.past),
        "queues": await queue_rows(asker, survey, chosen),
        "failures": await failure_groups(asker, None, FAILURES_SEEN_MAX, SHOWN_COUNT),
        **await cluster(asker, survey, {}),
    }


async def cluster(_asker: Asker, survey: Survey, _asked: Asked) -> dict[str, Any]:
    """The members, who leads, and how far each has come."""
    status = survey.status
    return {
        "members": [member._asdict() for member in status.members],
        "term": status.term,
        "level": status.level,
        "cluster_id": status.cluster_id,
        "applied": status.applied_index,
    }
