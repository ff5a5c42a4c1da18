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
from cluster.gateway.page.views.failures import failures
from cluster.gateway.page.views.flow import limits, schedules
from cluster.gateway.page.views.lookup import lookup
from cluster.gateway.page.views.names import names
from cluster.gateway.page.views.overview import cluster, head, overview
from cluster.gateway.page.views.queues import queue, queues
from cluster.gateway.page.views.task import task
from cluster.gateway.page.views.workers import workers

View = Callable[[Asker, Survey, Asked], Awaitable[dict[str, Any]]]

VIEWS: dict[str, View] = {
    "head": head,
    "overview": overview,
    "search": lookup,
    "queues": queues,
    "queue": queue,
    "names": names,
    "failures": failures,
    "task": task,
    "schedules": schedules,
    "limits": limits,
    "workers": workers,
    "cluster": cluster,
}
