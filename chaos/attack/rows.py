"""Lists all attacks, each with the cluster setup that it needs and the cost that it may cause."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import NamedTuple

from chaos.attack import crowds, guests, keys, listeners, noise, peers, queues
from chaos.attack.gateway import bodies, connections, sites, tenants
from chaos.attack.gateway import keys as gateway_keys
from chaos.attack.scene import Scene
from chaos.attack.tries import Tries

FORMS = {"plain": Scene.plain, "tls": Scene.tls, "gateway": Scene.gateway}


class Row(NamedTuple):
    """`name` and `what` for the table. `beside`: it is light, or mostly waits, so a short run does
    it beside others. `memory_mib`: what a node may hold more than before while it goes on,
    beyond what its work for the bystander takes. `gateway_mib`: the same for a gateway."""

    name: str
    what: str
    attack: Callable[[Scene, Tries], Awaitable[None]]
    form: str = "plain"
    beside: bool = False
    memory_mib: int = 64
    gateway_mib: int = 32


ROWS = (
    Row("no key", "Hello without a key; requests before, behind or instead of Hello", keys.no_key),
    Row("wrong key", "nearly right ones, hashes, random ones", keys.wrong_key),
    Row("revoked key", "sessions that were open, claims that waited, new Hellos", keys.revoked_key),
    Row("role too small", "every request that the role does not have", keys.small_role),
    Row(
        "another queue",
        "by name, in batches and lists, by task id, token and worker",
        queues.other_queue,
    ),
    Row("unknown peer", "on the Raft port: no secret, wrong ones, any name", peers.unknown_peer),
    Row("replayed handshake", "recorded, recombined, reflected", peers.replayed_challenges),
    Row(
        "mad peer",
        "has the secret, says what no node says: noise, bombs, 30 MiB, wrong seals",
        peers.mad_peer,
        memory_mib=256,
    ),
    Row("oversized frames", "before any proof, up to 4 GiB", noise.oversized_frames),
    Row(
        "memory bombs",
        "msgpack: deep, wide, lengths that lie; strangers and insiders",
        noise.memory_bombs,
        memory_mib=192,
    ),
    Row("hostile pickles", "in 260 wrappings, on every port, as payloads", noise.hostile_pickles),
    Row("misused HTTP", "paths, methods, endless heads, half requests", crowds.http),
    Row("random bytes", "on every port, behind good beginnings", noise.random_bytes),
    Row("slow frames", "a byte now and then, on every port", noise.slow_frames, beside=True),
    Row("a crowd", "connections that say nothing", crowds.crowd, beside=True, memory_mib=128),
    Row("plaintext", "with a good key, on ports that speak TLS", listeners.plaintext, form="tls"),
    Row(
        "foreign certificate",
        "none, another authority's, expired, a node's; the right one without a key",
        listeners.client_certificates,
        form="tls",
    ),
    Row(
        "false node",
        "on the Raft port: no certificate, another authority's, a client's, another node's; no"
        " node's, which says all that nodes say",
        guests.false_nodes,
        form="tls",
    ),
    Row(
        "slow handshakes",
        "TLS records that come byte by byte, or never, on every port",
        noise.slow_handshakes,
        form="tls",
        beside=True,
    ),
    Row(
        "gateway: bodies without a key",
        "16 MiB and gzip, eight at once; also to the login, health and reflection",
        bodies.without_key,
        form="gateway",
        gateway_mib=96,
    ),
    Row(
        "gateway: bodies with a key",
        "oversized, deep, wide, endless and compressed, one at a time",
        bodies.with_key,
        form="gateway",
        gateway_mib=160,
    ),
    Row(
        "gateway: no key",
        "every route, gRPC call, view and action of the page",
        gateway_keys.no_key,
        form="gateway",
        beside=True,
    ),
    Row(
        "gateway: wrong key",
        "nearly right and random keys, forged cookies",
        gateway_keys.wrong_key,
        form="gateway",
        beside=True,
    ),
    Row(
        "gateway: role too small",
        "every route and call that a viewer, producer or worker lacks; the page's actions",
        gateway_keys.small_role,
        form="gateway",
        beside=True,
    ),
    Row(
        "gateway: another tenant",
        "queues, task ids, workers, limits, cursors, counts and `Idempotency-Key`",
        tenants.other_tenant,
        form="gateway",
        beside=True,
    ),
    Row(
        "gateway: another site",
        "forms, scripts, images and frames, with an admin's cookie",
        sites.other_sites,
        form="gateway",
        beside=True,
    ),
    Row(
        "gateway: a crowd",
        "more connections than a port takes, more waiting calls than a key may have",
        connections.many,
        form="gateway",
        beside=True,
        gateway_mib=64,
    ),
    Row(
        "gateway: revoked key",
        "event streams, `Work` streams, waiting calls and a login that were open",
        gateway_keys.revoked_key,
        form="gateway",
        beside=True,
    ),
    Row(
        "gateway: slow requests",
        "heads, bodies and gRPC messages, a byte now and then",
        connections.slow,
        form="gateway",
        beside=True,
    ),
)
