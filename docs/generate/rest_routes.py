"""Renders the table of REST routes, `docs/reference/rest-routes.md`."""

from docs.generate.markdown import finish_page
from taskq.messages.roles import needed_role_text
from taskq.registry import MESSAGE_OF, ROUTES

BEGINNING = """\
# REST routes

[The REST guide](guides/rest.md) explains how to use these HTTP endpoints. Every node describes
their fields at `/openapi.json`. An [API key](operations/keys.md) needs the role in the table, or
the role `admin`. The last column names the [protocol message](reference/protocol.md)
behind each route.

| request | what it does | role | message |
|---|---|---|---|
| `GET /v1/events` | Follow a queue's activity, as server-sent events | producer | |
| `POST /v1/queues/{queue}/functions/{name}` | [Call a function](guides/functions.md) | \
producer or worker | |
| `GET /v1/functions/openapi.json` | Describe the published functions in OpenAPI | producer | |
"""


def render() -> str:
    """The whole page, as Markdown."""
    rows = []
    for route in sorted(ROUTES, key=lambda route: (route.path, route.method)):
        row = MESSAGE_OF[route.command]
        cells = (f"`{route.method} {route.path}`", route.summary, needed_role_text(row), row.name)
        rows.append(f"| {' | '.join(cells)} |\n")
    text = BEGINNING + "".join(rows)
    return finish_page(text, "reference/rest-routes.md", source="the registry of messages")
