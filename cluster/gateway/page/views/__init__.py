"""What each view of the page shows, as JSON. The routes add the head that is above all of them.

Words that the command line has, too, are made here, of the same functions. Times are Unix
milliseconds, and the browser writes them in its own time zone. Whatever is made of a part of the
tasks says so in a field `complete`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from cluster.gateway.page.asking import Asked, Asker
from cluster.gateway.page.survey import Survey
from cluster.gateway.page.views import (
    failures,
    flow,
    lookup,
    names,
    overview,
    queues,
    task,
    workers,
)

View = Callable[[Asker, Survey, Asked], Awaitable[dict[str, Any]]]

VIEWS: dict[str, View] = {
    "head": overview.head,
    "overview": overview.overview,
    "search": lookup.lookup,
    "queues": queues.queues,
    "queue": queues.queue,
    "names": names.names,
    "failures": failures.failures,
    "task": task.task,
    "schedules": flow.schedules,
    "limits": flow.limits,
    "workers": workers.workers,
    "cluster": overview.cluster,
}
