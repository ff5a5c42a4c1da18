"""The stream of a task's output while its node is quiet, or reaches no leader."""

import asyncio
from contextlib import AbstractContextManager, nullcontext
from typing import Any
from uuid import uuid4

import httpx
import pytest
from starlette.routing import Route

from cluster.config.groups import Api
from cluster.gateway.http.admission import OriginCheck
from cluster.gateway.http.application import Application, Resource
from cluster.gateway.http.caller import caller_of
from cluster.gateway.rest import streams
from cluster.gateway.rest.output import Output
from cluster.gateway.upstream.keys import KeyCheck
from taskq.errors import ErrorCode, Unavailable
from taskq.messages.output import Entry, OutputPage
from taskq.results import TaskState


class Node:
    """Answers with its pages. Then it has no leader, which it says after a few rounds."""

    def __init__(self, *pages: OutputPage) -> None:
        self._pages = list(pages)

    def output_stream(self, _: Any) -> AbstractContextManager[None]:
        return nullcontext()

    async def call_in_stream(self, *_: Any) -> OutputPage:
        if self._pages:
            return self._pages.pop(0)
        for _round in range(5):
            await asyncio.sleep(0)
        raise Unavailable(ErrorCode.NO_LEADER, "no leader")


async def read(node: Any, last: str | None = None) -> httpx.Response:
    keys = KeyCheck(node, auth_enabled=False)
    output = Output(node, streams.Streams(keys, asyncio.Event()))
    route = Route("/{task_id}", Resource({"GET": lambda one: output.answer(one, caller_of(one))}))
    transport = httpx.ASGITransport(Application([route], OriginCheck(None, []), Api(), keys))
    async with httpx.AsyncClient(transport=transport) as client:
        return await client.get(
            f"http://a/{uuid4()}", headers={"Last-Event-ID": last} if last else {}
        )


async def test_a_browser_is_made_to_come_back() -> None:
    assert (await read(Node())).status_code == 503
    again = await read(Node(), "5-2")
    assert (again.status_code, again.text) == (200, "retry: 1000\nid: 5-2\n\n")


async def test_a_quiet_stream_has_comments_and_a_broken_one_no_end(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(streams, "QUIET_SECS", 0)
    page = OutputPage([Entry(1, "piece", "", b"a")], 1, 5, False, TaskState.LEASED)
    _, piece, *rest, _ = (await read(Node(page))).text.split("\n\n")
    assert piece == 'event: piece\nid: 5-1\ndata: {"text":"a","step":null,"step_name":null}'
    assert set(rest) == {":"}
