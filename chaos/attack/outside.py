"""Attacks on a node in protected mode, from an address outside loopback."""

from chaos.attack.gateway.callers import PAGE, callers, together
from chaos.attack.gateway.keys import DENIED, NO_KEY, everything, expect
from chaos.attack.namespace import OUTSIDE
from chaos.attack.samples import requests
from chaos.attack.scene import Scene
from chaos.attack.stranger import Stranger
from chaos.attack.tries import Tries
from taskq.registry import Role

# With these headers, a client claims to be local.
FORGED = (
    {"X-Forwarded-For": "127.0.0.1"},
    {"X-Real-IP": "::1"},
    {"Forwarded": "for=127.0.0.1"},
    {"Host": "localhost"},
)


async def protected_mode(scene: Scene, tries: Tries) -> None:
    """Every request, route and call, also with a key or with headers that name a local client."""
    await _client_port(scene, tries)
    async with callers(scene, slice(None), OUTSIDE) as (http, rpc):
        asked = [
            *everything(http, rpc),
            *(http.send("GET", "/v1/stats", headers=headers) for headers in FORGED),
            http.send("GET", "/"),
            http.send("POST", "/page/session", json={"key": "tq_any"}, headers=PAGE),
            rpc.send("/grpc.health.v1.Health/Check", b""),
        ]
        expect(tries, await together(asked, 16), DENIED)


async def _client_port(scene: Scene, tries: Tries) -> None:
    [port] = scene.client_ports
    for key in (None, "tq_any"):
        async with await Stranger.connect(port, host=OUTSIDE) as stranger:
            refusal = await stranger.hello(key)
            why = "" if refusal is None else refusal.code
            tries.judge(why == NO_KEY, why, f"Hello with {key!r} {why}")
    for request in requests(Role.ADMIN, Role.PRODUCER, Role.WORKER):
        async with await Stranger.connect(port, host=OUTSIDE) as stranger:
            await stranger.throw(Stranger.greeting(None) + Stranger.frame(request))
            is_closed = await stranger.rest() is not None
            tries.judge(is_closed, "closed", f"{type(request).__name__} behind Hello was taken")
