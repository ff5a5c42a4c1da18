"""Defines the HTTP routes of the web UI: static files, logins, views, searches and actions.

A view is the JSON data for one screen, which the browser polls. A scan is one page of a search or a
count. An action changes something in the cluster.
"""

import json
from collections.abc import Mapping
from functools import partial

from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import BaseRoute, Route

from cluster.gateway.http.application import Resource
from cluster.gateway.http.problem import Problem
from cluster.gateway.page.actions import ACTIONS
from cluster.gateway.page.asking import AnswerCache, Asker
from cluster.gateway.page.files import Files
from cluster.gateway.page.previews import DIALOG_SCANS
from cluster.gateway.page.search import SCANS
from cluster.gateway.page.session import Logins, check_role, key_of
from cluster.gateway.page.survey import Survey, survey
from cluster.gateway.page.views import VIEWS
from cluster.gateway.rest.output import Output
from cluster.gateway.rest.requests import read_object
from cluster.gateway.rest.streams import Streams
from cluster.gateway.upstream.broker import Caller
from cluster.gateway.upstream.context import Context
from cluster.gateway.upstream.login_secrets import read_secrets
from taskq.errors import ErrorCode

# The browser must not store any of the cluster's data.
NO_STORE = {"Cache-Control": "no-store"}


def page_routes(context: Context, streams: Streams) -> list[BaseRoute]:
    """Returns the routes for `/` and for everything below `/page/`."""
    page = _PageHandlers(context, streams)
    return [
        Route("/", Resource({"GET": page.index})),
        Route("/page/session", Resource({"POST": page.log_in, "DELETE": page.log_out})),
        Route("/page/view/{view}", Resource({"GET": page.view_data})),
        Route("/page/scan/{scan}", Resource({"GET": page.scan})),
        Route("/page/output/{task_id}", Resource({"GET": page.output})),
        Route("/page/act/{act}", Resource({"POST": page.act})),
        Route("/page/{version}/{name:path}", Resource({"GET": page.file})),
    ]


class _PageHandlers:
    """Handles the requests of the web UI, with one method for each route."""

    def __init__(self, context: Context, streams: Streams) -> None:
        settings = context.settings
        self._broker = context.broker
        self._files = Files()
        self._logins = Logins(
            partial(read_secrets, settings.login_secrets), auth_enabled=settings.auth_enabled
        )
        self._cache = AnswerCache()
        self._output = Output(context.broker, streams)
        self._auth_enabled = settings.auth_enabled

    async def index(self, request: Request) -> Response:
        """Serves `index.html`."""
        return self._files.page(request.headers.get("if-none-match"))

    async def file(self, request: Request) -> Response:
        """Serves a script, a style sheet or an image."""
        return self._files.file(request.path_params["version"], request.path_params["name"])

    async def log_in(self, request: Request) -> Response:
        """Sets the login cookie, if the node accepts the API key in the body `{"key": ...}`."""
        caller = self._logins.anonymous_caller(request)
        body = await read_object(request)
        key = key_of(body.get("key"))
        # This query raises if the key is invalid.
        role, _ = await self._asker(caller._replace(key=key)).rights()
        check_role(role)
        response = JSONResponse({}, headers=NO_STORE)
        self._logins.begin(request, response, key)
        return response

    async def log_out(self, request: Request) -> Response:
        """Deletes the login cookie."""
        self._logins.anonymous_caller(request)  # refuses requests from other web sites
        response = JSONResponse({}, headers=NO_STORE)
        self._logins.end(request, response)
        return response

    async def view_data(self, request: Request) -> Response:
        """Serves the data of a view, together with the cluster summary that every view shows."""
        caller = await self._logins.admit(request)
        name = request.path_params["view"]
        params = dict(request.query_params)
        view = _find_or_404(VIEWS, name, "view")

        async def build() -> bytes:
            # All views with the same API key share one cached summary.
            summary: Survey = await self._cache.take(
                (caller.key,), lambda: survey(self._asker(caller))
            )
            asker = self._asker(caller)
            # `stale` means that no leader has answered, so queries use this node's local state.
            asker.stale = summary.stale
            data = await view(asker, summary, params)
            if asker.stale:
                # The leader is probably changing, so the cached results may be outdated.
                self._cache.forget()
            head = {
                **summary.head(),
                "stale": asker.stale,
                "login": self._auth_enabled,
                "files": self._files.version,
            }
            return json.dumps({"head": head, **data}, ensure_ascii=False).encode()

        content = await self._cache.take((caller.key, name, *sorted(params.items())), build)
        return Response(content, headers=NO_STORE, media_type="application/json")

    async def scan(self, request: Request) -> Response:
        """Serves one page of a search or a count."""
        caller = await self._logins.admit(request)
        scan = _find_or_404(SCANS | DIALOG_SCANS, request.path_params["scan"], "search")
        data = await scan(self._asker(caller), dict(request.query_params))
        return JSONResponse(data, headers=NO_STORE)

    async def output(self, request: Request) -> Response:
        """Streams the output of a task while it is being written."""
        return await self._output.answer(request, self._logins.caller(request))

    async def act(self, request: Request) -> Response:
        """Carries out an action that the user has confirmed."""
        caller = await self._logins.admit(request)
        act = _find_or_404(ACTIONS, request.path_params["act"], "action")
        try:
            outcome = await act(self._asker(caller), await read_object(request))
        finally:
            self._cache.forget()  # the action may have changed what the views show
        return JSONResponse(outcome, headers=NO_STORE)

    def _asker(self, caller: Caller) -> Asker:
        return Asker(self._broker, caller, self._cache)


def _find_or_404[T](table: Mapping[str, T], name: str, what: str) -> T:
    """Returns `table[name]`, or raises a 404. `what` is the noun for the error message."""
    if name not in table:
        raise Problem(404, ErrorCode.NOT_FOUND, f"the page has no such {what}")
    return table[name]
