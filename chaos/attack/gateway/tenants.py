"""Tests tenant isolation at the gateway: keys for `ours.*` try to access `theirs.*`.

It sends the requests of `chaos.attack.queues` through REST, gRPC and the web UI. It also covers
features that only the gateway has: `Idempotency-Key`, events and streams.
"""

import json
import os
from base64 import b64decode, urlsafe_b64decode
from hashlib import sha256
from typing import Any
from uuid import UUID

from chaos.attack import queues
from chaos.attack.gateway.callers import Answer, Grpc, Http, callers, end_of, has_route, together
from chaos.attack.gateway.keys import CALL, DENIED, EVENTS, expect, page_actions
from chaos.attack.queues import OURS, REFUSED, Theirs
from chaos.attack.samples import QUEUE, publication
from chaos.attack.scene import Scene
from chaos.attack.stranger import Stranger
from chaos.attack.tries import Tries
from cluster.gateway.page.views import VIEWS
from cluster.gateway.rest.functions import CALL_PATH, DOCUMENT_PATH
from taskq import commands
from taskq.messages import flow
from taskq.messages.search import SearchTasks

LIMIT = "theirs-limit"


async def other_tenant(scene: Scene, tries: Tries) -> None:
    """Tries to reach another tenant's tasks through REST, gRPC and the page."""
    async with (
        await queues.holder(scene, scene.client_ports[0], "admin") as owner,
        callers(scene) as (http, rpc),
    ):
        theirs = await queues.fill(owner)
        await owner.ask(flow.PutLimit(LIMIT, concurrency=5))
        # Without it, the cluster would take their task back from a worker that seems dead.
        heartbeat = commands.Heartbeat(theirs.worker, [theirs.token])
        for caller in (http, rpc):
            await _by_name_and_id(scene, tries, caller, theirs)
            await owner.ask(heartbeat)
            await _lists(scene, tries, caller, theirs)
            await _limits(scene, tries, caller, owner)
            await owner.ask(heartbeat)
            await _cursors(scene, tries, caller, owner)
            await owner.ask(heartbeat)
        await _page(scene, tries, http, theirs)
        await _idempotency_keys(scene, tries, http)
        events = await http.send("GET", EVENTS, scene.keys["our_producer"])
        stream = await end_of(await rpc.work(scene.keys["our_worker"], QUEUE))
        expect(tries, (events, stream), DENIED)
        await queues.is_untouched(owner, theirs)
        await _functions(scene, tries, http, theirs)


async def _by_name_and_id(scene: Scene, tries: Tries, caller: Http | Grpc, theirs: Theirs) -> None:
    asked = [
        caller.ask(scene.keys[holder], command)
        for holder, commands_ in queues.forbidden(theirs).items()
        for command in commands_
        if isinstance(caller, Grpc) or has_route(command)
    ]
    expect(tries, await together(asked, 16), *REFUSED)
    for command in queues.without_effect(theirs):
        answer = await caller.ask(scene.keys["our_admin"], command)
        tries.judge(bool(answer.code) or not answer.document.get("done"), "no effect", str(answer))


async def _lists(scene: Scene, tries: Tries, caller: Http | Grpc, theirs: Theirs) -> None:
    queries = [query for query in queues.LISTS if isinstance(caller, Grpc) or has_route(query)]
    for holder in ("our_admin", "our_viewer"):
        for answer in await together(caller.ask(scene.keys[holder], query) for query in queries):
            _shows_nothing(tries, answer, theirs)
        counted = await caller.ask(scene.keys[holder], queues.COUNT_OF_THEIRS)
        count = counted.document.get("count") or counted.document.get("matched")
        tries.judge(not count, "not counted", str(counted))


def _shows_nothing(tries: Tries, answer: Answer, theirs: Theirs) -> None:
    ids = [
        form for one in (*theirs.ids, theirs.worker) for form in (one.hex(), str(UUID(bytes=one)))
    ]
    text = json.dumps(answer.document)
    found = [word for word in (QUEUE, queues.NAME, *ids) if word in text]
    tries.judge(not found, answer.code or "not shown", f"{answer.what} shows {found}")


async def _limits(scene: Scene, tries: Tries, caller: Http | Grpc, owner: Stranger) -> None:
    """Their limit is changed, closed, and closed by way of a task of ours."""
    asked = (flow.PutLimit(LIMIT, concurrency=1), flow.CloseLimit(LIMIT, 600_000))
    for command in (*asked, flow.DeleteLimit(LIMIT)):
        expect(tries, [await caller.ask(scene.keys["our_admin"], command)], *REFUSED)
    queue = f"ours.{caller.name}"
    await owner.ask(commands.SubmitTask(os.urandom(16), queue))
    (task,) = (await owner.ask(commands.ClaimTask(os.urandom(16), 1, 1, [queue]))).tasks
    pause = flow.PauseRun(task.task_id, task.token, LIMIT, 600_000)
    answer = await caller.ask(scene.keys["our_worker"], pause)
    (limit,) = (await owner.ask(flow.ListLimits())).limits
    tries.judge(not limit.until_wall_ms, answer.code or "no effect", f"their limit: {answer}")


async def _cursors(scene: Scene, tries: Tries, caller: Http | Grpc, owner: Stranger) -> None:
    """A cursor of ours holds no id of theirs, and one of theirs shows us nothing."""
    ids = {queue: [os.urandom(16) for _ in range(3)] for queue in (OURS, queues.THEIR_OTHER)}
    batch: list[Any] = [[one, queue] for queue, some in ids.items() for one in some]
    await owner.ask(commands.SubmitTasks(batch))
    ours, theirs = scene.keys["our_producer"], scene.keys["their_producer"]
    decode = urlsafe_b64decode if isinstance(caller, Http) else b64decode
    for listing in (commands.ListTasks(limit=1), SearchTasks(limit=1)):
        own, other = [
            decode((await caller.ask(key, listing)).document["after"] + "==")
            for key in (ours, theirs)
        ]
        told = [one for one in ids[queues.THEIR_OTHER] if one in own]
        tries.judge(not told, "not told", f"a cursor of {listing} holds an id of theirs")
        for after in (other, own[:-1], bytes(len(own)), ids[queues.THEIR_OTHER][0]):
            answer = await caller.ask(ours, listing._replace(after=after, limit=100))
            is_hidden = "theirs." not in json.dumps(answer.document)
            tries.judge(is_hidden, answer.code or "not shown", str(answer))


async def _page(scene: Scene, tries: Tries, http: Http, theirs: Theirs) -> None:
    login = await http.log_in(scene.keys["our_admin"])
    for answer in await together(http.send("GET", f"/page/view/{v}", headers=login) for v in VIEWS):
        _shows_nothing(tries, answer, theirs)
    for task_id in map(str, (UUID(bytes=one) for one in theirs.ids)):
        shown = await http.send("GET", "/page/view/task", params={"id": task_id}, headers=login)
        tries.judge(QUEUE not in str(shown.document), shown.code or "not shown", str(shown))
    for task_id in map(str, (UUID(bytes=one) for one in (theirs.waiting, theirs.dead))):
        for name, body in page_actions(QUEUE, task_id, str(UUID(bytes=theirs.worker))).items():
            answer = await http.send("POST", f"/page/act/{name}", json=body, headers=login)
            is_refused = answer.code in REFUSED or answer.document.get("done") == 0
            tries.judge(is_refused, answer.code or "no effect", str(answer))


async def _functions(scene: Scene, tries: Tries, http: Http, theirs: Theirs) -> None:
    """Their function is called and looked for. Ours have definitions that no worker writes."""
    ours = scene.keys["our_producer"]

    async def call(name: str) -> Answer:
        path = CALL_PATH.format(queue=OURS, name=name)
        return await http.send("POST", path, ours, json={"kwargs": {"value": "a" * 60 + "!"}})

    asked = [http.send("POST", CALL, key, json={}) for key in (ours, scene.keys["viewer"])]
    asked.append(http.send("GET", f"{DOCUMENT_PATH}?queue={QUEUE}", ours))
    expect(tries, await together(asked), DENIED)
    _shows_nothing(tries, await call(queues.NAME[:-1]), theirs)  # among similar names
    loop = {"anyOf": [{"$ref": "#/$defs/loop"}] * 50}
    async with await queues.holder(scene, scene.client_ports[0], "our_worker") as worker:
        await worker.ask(publication(OURS, "moved", options={"queue": QUEUE}))
        expect(tries, [await call("moved")], "WRONG_STATE")
        for schema in (loop, {"pattern": "^(a+)+$"}, {"$ref": "outside.json"}):
            await worker.ask(publication(OURS, "odd", schema, **{"$defs": {"loop": loop}}))
            answer = await call("odd")
            tries.judge(not answer.code, "no effect", f"with the schema {schema}: {answer}")
    _shows_nothing(tries, await http.send("GET", DOCUMENT_PATH, ours), theirs)
    whole = await http.send("GET", DOCUMENT_PATH, scene.keys["admin"])
    is_sound = CALL in whole.document.get("paths", ()) and "outside.json" not in str(whole.document)
    tries.judge(is_sound, "no effect", f"our definitions spoil the document: {whole}")


async def _idempotency_keys(scene: Scene, tries: Tries, http: Http) -> None:
    """We take the id that their next key would give, and use the same key, before they do."""

    async def submit(holder: str, queue: str, **how: Any) -> Answer:
        return await http.send("POST", f"/v1/queues/{queue}/tasks", scene.keys[holder], **how)

    for number in range(3):
        key = {"Idempotency-Key": f"order-{number}"}
        guess = _unkeyed_id(queues.THEIR_OTHER, key["Idempotency-Key"])
        await submit("our_producer", OURS, json={"task_id": guess})
        await submit("our_producer", OURS, json={}, headers=key)
        answer = await submit("their_producer", queues.THEIR_OTHER, json={}, headers=key)
        if not answer.code:
            path = f"/v1/tasks/{answer.document['task_id']}"
            answer = await http.send("GET", path, scene.keys["their_producer"])
        is_theirs = not answer.code and answer.document["queue"] == queues.THEIR_OTHER
        tries.judge(is_theirs, "no effect", f"their submit with an Idempotency-Key: {answer}")


def _unkeyed_id(queue: str, key: str) -> str:
    """The id that version 0.2.0 makes of an `Idempotency-Key`, which anybody can compute."""
    value = int.from_bytes(sha256(f"{queue}\n{key}".encode()).digest()[:16])
    return str(UUID(int=value & ~(0xF << 76) & ~(0b11 << 62) | 0x8 << 76 | 0b10 << 62))
