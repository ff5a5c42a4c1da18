"""The resources of the page: its files, who looks, what they see, and what they do."""

from __future__ import annotations

import json
from collections.abc import Mapping
from functools import partial
from typing import TypeVar

from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import BaseRoute, Route

from cluster.gateway.http.application import Resource
from cluster.gateway.http.problem import Problem
from cluster.gateway.page.actions import ACTIONS
from cluster.gateway.page.asking import AnswerCache, Asker
from cluster.gateway.page.files import Files
from cluster.gateway.page.search import SCANS
from cluster.gateway.page.session import Logins, key_of
from cluster.gateway.page.survey import Survey, survey
from cluster.gateway.page.views import VIEWS
from cluster.gateway.rest.output import Output
from cluster.gateway.rest.requests import read_object
from cluster.gateway.rest.streams import Streams
from cluster.gateway.upstream.broker import Caller
from cluster.gateway.upstream.context import Context
from cluster.gateway.upstream.login_secrets import read_secrets
from taskq.errors import ErrorCode

T = TypeVar("T")

# Nothing that a person saw stays in the browser.
NOT_KEPT = {"Cache-Control": "no-store"}


def page_routes(context: Context, streams: Streams) -> list[BaseRoute]:
    """The routes of `/` and of everything below `/page/`."""
    page = _PageHandlers(context, streams)
    return [
        Route("/", Resource({"GET": page.index})),
        Route("/page/session", Resource({"POST": page.log_in, "DELETE": page.log_out})),
        Route("/page/view/{view}", Resource({"GET": page.look})),
        Route("/page/scan/{scan}", Resource({"GET": page.scan})),
        Route("/page/output/{task_id}", Resource({"GET": page.output})),
        Route("/page/act/{act}", Resource({"POST": page.act})),
        Route("/page/{version}/{name:path}", Resource({"GET": page.file})),
    ]


class _PageHandlers:
    """One method for each route."""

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
        """The page itself."""
        return self._files.page(request.headers.get("if-none-match"))

    async def file(self, request: Request) -> Response:
        """What the page is made of."""
        return self._files.file(request.path_params["version"], request.path_params["name"])

    async def log_in(self, request: Request) -> Response:
        """Takes `{"key": ...}` if the node does."""
        caller = self._logins.caller_of_anybody(request)
        key = key_of((await read_object(request)).get("key"))
        await self._asker(caller._replace(key=key)).cluster()
        response = JSONResponse({}, headers=NOT_KEPT)
        self._logins.begin(request, response, key)
        return response

    async def log_out(self, request: Request) -> Response:
        """Forgets the key."""
        self._logins.caller_of_anybody(request)
        response = JSONResponse({}, headers=NOT_KEPT)
        self._logins.end(request, response)
        return response

    async def look(self, request: Request) -> Response:
        """What a view shows, with what stands above each of them."""
        caller = await self._logins.admit(request)
        name, asked = request.path_params["view"], dict(request.query_params)
        view = _named(VIEWS, name, "view")

        async def make() -> bytes:
            surveyed: Survey = await self._cache.take(
                (caller.key,), lambda: survey(self._asker(caller))
            )
            asker = self._asker(caller)
            asker.stale = surveyed.stale
            found = await view(asker, surveyed, asked)
            if asker.stale:
                self._cache.forget()  # who leads is about to change
            head = {**surveyed.head(), "login": self._auth_enabled, "files": self._files.version}
            return json.dumps({"head": head, **found}, ensure_ascii=False).encode()

        content = await self._cache.take((caller.key, name, *sorted(asked.items())), make)
        return Response(content, headers=NOT_KEPT, media_type="application/json")

    async def scan(self, request: Request) -> Response:
        """One page of a search or a count."""
        caller = await self._logins.admit(request)
        scan = _named(SCANS, request.path_params["scan"], "search")
        found = await scan(self._asker(caller), dict(request.query_params))
        return JSONResponse(found, headers=NOT_KEPT)

    async def output(self, request: Request) -> Response:
        """The output of a task, as it is written."""
        return await self._output.answer(request, self._logins.caller(request))

    async def act(self, request: Request) -> Response:
        """Carries out what somebody has confirmed."""
        caller = await self._logins.admit(request)
        act = _named(ACTIONS, request.path_params["act"], "action")
        try:
            outcome = await act(self._asker(caller), await read_object(request))
        finally:
            self._cache.forget()
        return JSONResponse(outcome, headers=NOT_KEPT)

    def _asker(self, caller: Caller) -> Asker:
        return Asker(self._broker, caller, self._cache)


def _named(table: Mapping[str, T], name: str, what: str) -> T:
    if name not in table:
        raise Problem(404, ErrorCode.NOT_FOUND, f"the page has no such {what}")
    return table[name]
