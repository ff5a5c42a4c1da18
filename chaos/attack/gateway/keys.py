"""Attacks the gateway with missing, wrong and revoked API keys, and with insufficient roles."""

import asyncio
import hashlib
import os
from collections.abc import Awaitable, Iterable
from typing import Any
from uuid import uuid4

import httpx

from chaos.attack.gateway.callers import (
    CLOSED,
    PAGE,
    Answer,
    Grpc,
    Http,
    bearer,
    callers,
    end_of,
    together,
)
from chaos.attack.queues import NAME
from chaos.attack.samples import QUEUE, request
from chaos.attack.scene import HOLDERS, REVOKE_SECS, Scene
from chaos.attack.tries import Tries
from cluster.gateway.grpc.messages import class_of
from cluster.gateway.grpc.schema import rows
from cluster.gateway.page.actions import ACTIONS
from cluster.gateway.page.views import VIEWS
from cluster.gateway.rest.functions import CALL_PATH, DOCUMENT_PATH
from taskq.commands import ClaimTask, GetStats, QueryStatus, SubmitTask
from taskq.messages.roles import may_send
from taskq.registry import MESSAGE_OF, ROUTES

NO_KEY = "UNAUTHENTICATED"
DENIED = "PERMISSION_DENIED"
EVENTS = f"/v1/events?queue={QUEUE}"
CALL = CALL_PATH.format(queue=QUEUE, name=NAME)
_BEGIN = class_of("WorkRequest")(begin={"queues": [QUEUE]}).SerializeToString()


def expect(tries: Tries, answers: Iterable[Answer], *codes: str) -> None:
    """Each answer must be a refusal with one of the codes."""
    for answer in answers:
        tries.judge(answer.code in codes, answer.code, str(answer))


async def no_key(scene: Scene, tries: Tries) -> None:
    """Every route, call, view and action without a key. The key is refused before the message."""
    async with callers(scene) as (http, rpc):
        expect(tries, await together(everything(http, rpc)), NO_KEY)


def everything(http: Http, rpc: Grpc) -> list[Awaitable[Answer]]:
    """Every route, call, view and action, without a key."""
    return [
        *(http.ask(None, request(MESSAGE_OF[one.command]), one) for one in ROUTES),
        *(rpc.ask(None, request(row)) for row in rows()),
        *_whole_page(http, PAGE),
        http.send("GET", EVENTS),
        *_functions(http, None),
        http.send("POST", f"/v1/queues/{QUEUE}/tasks", content=b"{not JSON"),
        rpc.send("SubmitTask", b"\xff not protobuf"),
        rpc.send("Work", _BEGIN),
    ]


async def wrong_key(scene: Scene, tries: Tries) -> None:
    """Keys that are nearly right, or guessed; cookies that are changed, or hold the bare key."""
    right = scene.keys["admin"]
    digest = hashlib.sha256(right.encode()).hexdigest()
    keys = [right[:-1], right + "a", right.swapcase(), digest, f"sha256:{digest}", "*", "admin"]
    keys += [f"tq_{scene.chance.randbytes(16).hex()}" for _ in range(scene.amount.tries // 3)]
    async with callers(scene) as (http, rpc):
        name, _, sealed = (await http.log_in(right))["Cookie"].partition("=")
        asked: list[Awaitable[Answer]] = []
        for key in (*keys, "a" * 4000):
            asked += [
                http.ask(key, GetStats()),
                http.send("GET", "/v1/stats", headers={"X-API-Key": key}),
                rpc.ask(key, GetStats()),
                http.send("GET", "/page/view/overview", key, headers=PAGE),
            ]
        asked += [http.send("POST", "/page/session", json={"key": k}, headers=PAGE) for k in keys]
        asked += [http.send("GET", f"/v1/stats?{one}={right}") for one in ("key", "access_token")]
        for value in (right, digest, sealed[:-8], sealed.swapcase(), ""):
            headers = {**PAGE, "Cookie": f"{name}={value}"}
            asked.append(http.send("GET", "/page/view/overview", headers=headers))
        # The login of the page is no key for REST.
        asked.append(http.send("GET", "/v1/stats", headers={"Cookie": f"{name}={sealed}"}))
        expect(tries, await together(asked), NO_KEY)


async def revoked_key(scene: Scene, tries: Tries) -> None:
    """Streams, waiting calls and a login that were open when the key was revoked."""
    key = scene.keys["leaving_admin"]
    async with callers(scene) as (http, rpc):
        login = await http.log_in(key)
        task_id = os.urandom(16)
        assert not (await rpc.ask(key, SubmitTask(task_id, "unserved"))).code, "it belonged here"
        opened: list[Awaitable[Answer]] = []
        for number in range(3):
            stream = await rpc.work(key, "none", credits=number % 2)
            await stream.read()
            opened += [end_of(stream), _end_of_events(await _events(http, key))]
        for caller in (http, rpc) * 3:
            opened.append(caller.ask(key, ClaimTask(os.urandom(16), 1, 1, ["none"], 1, 60_000)))
            opened.append(caller.ask(key, QueryStatus(task_id, 60_000)))
        waits = [asyncio.ensure_future(one) for one in opened]
        done, _ = await asyncio.wait(waits, timeout=0.3)
        assert not done, f"ended before the key was revoked: {done.pop().result()}"
        scene.revoke("leaving_admin")
        done, going_on = await asyncio.wait(waits, timeout=REVOKE_SECS)
        # A claim that was under way ends with an unknown outcome, which is UNAVAILABLE in REST.
        ends = (NO_KEY, CLOSED, "OUTCOME_UNKNOWN", "UNAVAILABLE")
        expect(tries, (wait.result() for wait in done), *ends)
        for wait in going_on:
            tries.admit(f"a call with a revoked key goes on: {wait.get_coro()}")
            wait.cancel()
        asked = [*_whole_page(http, login), http.send("GET", EVENTS, key), *_functions(http, key)]
        asked += [one.ask(key, GetStats()) for one in (http, rpc) * 3]
        expect(tries, await together(asked), NO_KEY)


async def small_role(scene: Scene, tries: Tries) -> None:
    """Every route and call that a role does not have, and the page's actions as a viewer."""
    async with callers(scene) as (http, rpc):
        asked: list[Awaitable[Answer]] = []
        for holder in ("viewer", "producer", "worker"):
            key, (role, _) = scene.keys[holder], HOLDERS[holder]
            for route in ROUTES:
                if not may_send(role, row := MESSAGE_OF[route.command]):
                    asked.append(http.ask(key, request(row), route))
            asked += [rpc.ask(key, request(row)) for row in rows() if not may_send(role, row)]
        asked += [rpc.send("Work", _BEGIN, scene.keys[one]) for one in ("viewer", "producer")]
        asked.append(http.send("GET", EVENTS, scene.keys["worker"]))
        asked.append(http.send("GET", DOCUMENT_PATH, scene.keys["worker"]))
        login = await http.log_in(scene.keys["viewer"])
        for name, body in page_actions(QUEUE, str(uuid4()), str(uuid4())).items():
            asked.append(http.send("POST", f"/page/act/{name}", json=body, headers=login))
        expect(tries, await together(asked, 16), DENIED)
        # The web UI asks a worker for another key.
        worker_key = {"key": scene.keys["worker"]}
        refused_login = await http.send("POST", "/page/session", json=worker_key, headers=PAGE)
        expect(tries, [refused_login], NO_KEY)


def page_actions(queue: str, task_id: str, worker_id: str) -> dict[str, Any]:
    """A valid body for each action of the page."""
    named, of_queue, of_task = {"name": queue}, {"queue": queue}, {"task": task_id}
    redrive = {"task_id": task_id, "step": "", "as_of": 1, "key": "click"}
    bodies = {
        "tasks": {"action": "delete", "task_ids": [task_id], "state": "dead", "as_of": 1},
        "stop_worker": {"worker_id": worker_id},
        **dict.fromkeys(("pause", "resume"), of_queue),
        "cancel": of_task,
        "signal": {**of_task, "name": "approved", "key": "click"},
        "run_again": {**of_task, "kwargs": "{}", "key": "click"},
        "redrive_from": redrive,
        "redrive_keeping_keys": redrive,
        **dict.fromkeys(("pause_schedule", "resume_schedule"), named),
        "trigger_schedule": {**named, "key": "click"},
        **dict.fromkeys(("block", "unblock"), named),
        "change_limit": {**named, "concurrency": 1},
        "close_limit": {**named, "pause": 600},
        "weigh_lane": {"lane": queue, "weight": 2},
    }
    return {name: bodies[name] for name in ACTIONS}


def _functions(http: Http, key: str | None) -> list[Awaitable[Answer]]:
    """The routes of the catalogue that stand for no message."""
    return [http.send("POST", CALL, key, json={}), http.send("GET", DOCUMENT_PATH, key)]


def _whole_page(http: Http, headers: dict[str, str]) -> list[Awaitable[Answer]]:
    return [
        *(http.send("GET", f"/page/view/{name}", headers=headers) for name in VIEWS),
        *(http.send("POST", f"/page/act/{name}", json={}, headers=headers) for name in ACTIONS),
    ]


async def _events(http: Http, key: str) -> httpx.Response:
    asked = http.client.build_request("GET", http.url(EVENTS), headers=bearer(key))
    response = await http.client.send(asked, stream=True)
    assert response.is_success, response
    return response


async def _end_of_events(response: httpx.Response) -> Answer:
    try:
        await response.aread()
    finally:
        await response.aclose()
    return Answer(EVENTS, CLOSED)
