"""The resources of the page: its files, who looks, what they see, and what they do."""

from __future__ import annotations

import json
from functools import partial

from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import BaseRoute, Route

from cluster.gateway.broker import Caller
from cluster.gateway.http.application import Resource
from cluster.gateway.http.problem import Problem
from cluster.gateway.interface import Context
from cluster.gateway.login_secrets import read_secrets
from cluster.gateway.page.actions import ACTIONS
from cluster.gateway.page.asking import Asker
from cluster.gateway.page.files import Files
from cluster.gateway.page.scans import SCANS
from cluster.gateway.page.session import Sessions, key_of
from cluster.gateway.page.shared import Shared
from cluster.gateway.page.survey import Survey, survey
from cluster.gateway.page.views import VIEWS
from cluster.gateway.rest.output import Output
from cluster.gateway.rest.requests import read_object
from cluster.gateway.rest.streams import Streams
from taskq.errors import ErrorCode

# Nothing that a person saw stays in the browser.
NOT_KEPT = {"Cache-Control": "no-store"}


def page_routes(context: Context, streams: Streams) -> list[BaseRoute]:
    """See the module."""
    page = Page(context, streams)
    return [
        Route("/", Resource({"GET": page.index})),
        Route("/page/session", Resource({"POST": page.log_in, "DELETE": page.log_out})),
        Route("/page/view/{view}", Resource({"GET": page.look})),
        Route("/page/scan/{scan}", Resource({"GET": page.scan})),
        Route("/page/output/{task_id}", Resource({"GET": page.output})),
        Route("/page/act/{act}", Resource({"POST": page.act})),
        Route("/page/{version}/{name:path}", Resource({"GET": page.file})),
    ]


class Page:
    """See the module."""

    def __init__(self, context: Context, streams: Streams) -> None:
        settings = context.settings
        self._broker = context.broker
        self._files = Files()
        self._sessions = Sessions(
            partial(read_secrets, settings.login_secrets), auth_enabled=settings.auth_enabled
        )
        self._shared = Shared()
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
        caller = self._sessions.caller_of_anybody(request)
        key = key_of((await read_object(request)).get("key"))
        await Asker(self._broker, caller._replace(key=key), self._shared).cluster()
        response = JSONResponse({}, headers=NOT_KEPT)
        self._sessions.begin(request, response, key)
        return response

    async def log_out(self, request: Request) -> Response:
        """Forgets the key."""
        self._sessions.caller_of_anybody(request)
        response = JSONResponse({}, headers=NOT_KEPT)
        self._sessions.end(request, response)
        return response

    async def look(self, request: Request) -> Response:
        """What a view shows, with what stands above each of them."""
        caller = await self._sessions.admit(request)
        name, asked = request.path_params["view"], dict(request.query_params)
        view = VIEWS.get(name)
        if view is None:
            raise Problem(404, ErrorCode.NOT_FOUND, "the page has no such view")

        async def make() -> bytes:
            surveyed, stale = await self._survey(caller)
            asker = Asker(self._broker, caller, self._shared)
            asker.stale = stale
            found = await view(asker, surveyed, asked)
            if asker.stale:
                self._shared.forget()  # who leads is about to change
            head = {**surveyed.head(), "login": self._auth_enabled, "files": self._files.version}
            return json.dumps({"head": head, **found}, ensure_ascii=False).encode()

        content = await self._shared.take((caller.key, name, *sorted(asked.items())), make)
        return Response(content, headers=NOT_KEPT, media_type="application/json")

    async def _survey(self, caller: Caller) -> tuple[Survey, bool]:
        async def make() -> Survey:
            return await survey(Asker(self._broker, caller, self._shared))

        found = await self._shared.take((caller.key,), make)
        return found, found.stale

    async def scan(self, request: Request) -> Response:
        """One page of a search or a count."""
        caller = await self._sessions.admit(request)
        scan = SCANS.get(request.path_params["scan"])
        if scan is None:
            raise Problem(404, ErrorCode.NOT_FOUND, "the page has no such search")
        found = await scan(Asker(self._broker, caller, self._shared), dict(request.query_params))
        return JSONResponse(found, headers=NOT_KEPT)

    async def output(self, request: Request) -> Response:
        """The output of a task, as it is written."""
        return await self._output.answer(request, self._sessions.caller(request))

    async def act(self, request: Request) -> Response:
        """Carries out what somebody has confirmed."""
        caller = await self._sessions.admit(request)
        act = ACTIONS.get(request.path_params["act"])
        if act is None:
            raise Problem(404, ErrorCode.NOT_FOUND, "the page has no such action")
        try:
            told = await act(Asker(self._broker, caller, self._shared), await read_object(request))
        finally:
            self._shared.forget()
        return JSONResponse(told, headers=NOT_KEPT)
