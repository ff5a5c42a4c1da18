"""Tests cross-site requests, which another site sends through a logged-in admin's browser."""

from collections.abc import Awaitable

from chaos.attack.gateway.callers import Answer, Http, callers, together
from chaos.attack.gateway.keys import DENIED, NO_KEY, expect
from chaos.attack.scene import Scene
from chaos.attack.tries import Tries
from taskq.commands import ListQueues

QUEUE = "sites"
# Only named in headers: nothing is sent there. The last is another port of the node's own host.
ORIGINS = ("https://other.example", "null", "http://127.0.0.1.other.example", "http://127.0.0.1:1")


async def other_sites(scene: Scene, tries: Tries) -> None:
    """Forms, scripts, images and frames. The browser adds the cookie, but sets no header of the
    page's own unless the port has allowed it."""
    key = scene.keys["admin"]
    async with callers(scene) as (http, _):
        login = await http.log_in(key)
        assert not (await http.send("POST", f"/v1/queues/{QUEUE}/tasks", key)).code
        cookie = {"Cookie": login["Cookie"]}
        sent = [cookie, {**cookie, "Sec-Fetch-Site": "cross-site", "Sec-Fetch-Mode": "no-cors"}]
        sent += [{**cookie, "Origin": origin} for origin in ORIGINS]
        asked = [one for headers in sent for one in _requests(http, headers)]
        expect(tries, await together(asked, 16), DENIED, NO_KEY)
        for origin in ORIGINS:
            await _preflight(http, tries, origin)
        await _headers(http, tries, key)
        queues = (await http.ask(key, ListQueues())).document["queues"]
        is_paused = any(one["paused"] for one in queues if one["name"] == QUEUE)
        tries.judge(not is_paused, "no effect", "another site has paused a queue")


def _requests(http: Http, headers: dict[str, str]) -> list[Awaitable[Answer]]:
    body = f'{{"queue": "{QUEUE}"}}'
    kinds = ("text/plain", "application/x-www-form-urlencoded", "application/json")
    return [
        *(
            http.send("POST", path, content=body, headers={**headers, "Content-Type": kind})
            for path in ("/page/act/pause", "/page/session", f"/v1/queues/{QUEUE}/pause")
            for kind in kinds
        ),
        http.send("GET", "/page/view/overview", headers=headers),
        http.send("GET", "/v1/tasks", headers=headers),
        http.send("DELETE", "/page/session", headers=headers),
    ]


async def _preflight(http: Http, tries: Tries, origin: str) -> None:
    headers = {
        "Origin": origin,
        "Access-Control-Request-Method": "POST",
        "Access-Control-Request-Headers": "taskq-page,content-type",
    }
    for path in ("/page/act/pause", "/page/view/overview", "/v1/stats"):
        response = await http.client.options(http.url(path), headers=headers)
        is_allowed = "access-control-allow-origin" in response.headers
        tries.judge(not is_allowed, "not allowed", f"{origin} may call {path}")


async def _headers(http: Http, tries: Tries, key: str) -> None:
    """What keeps the page out of frames, and its cookie away from scripts and other sites."""
    policy = (await http.client.get(http.url("/"))).headers.get("content-security-policy", "")
    tries.judge("frame-ancestors 'none'" in policy, "not allowed", f"it can be framed: {policy}")
    url = http.url("/page/session")
    response = await http.client.post(url, json={"key": key}, headers={"Taskq-Page": "1"})
    cookie = response.headers["set-cookie"]
    is_safe = "httponly" in cookie.lower() and "samesite=strict" in cookie.lower()
    tries.judge(is_safe and key not in cookie, "not allowed", "the cookie is not protected")
