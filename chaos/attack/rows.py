"""Lists all attacks, each with the cluster setup that it needs and the cost that it may cause."""

from collections.abc import Awaitable, Callable
from typing import NamedTuple

from chaos.attack import crowds, guests, keys, listeners, noise, outside, peers, queues
from chaos.attack.gateway import bodies, connections, sites, tenants
from chaos.attack.gateway import keys as gateway_keys
from chaos.attack.scene import Scene
from chaos.attack.tries import Tries

# The form whose attacks need a network namespace.
PROTECTED = "protected"
FORMS = {
    "plain": Scene.plain,
    "tls": Scene.tls,
    "gateway": Scene.gateway,
    PROTECTED: Scene.protected,
}


class Row(NamedTuple):
    """One attack, which is one row of the table.

    - `name`, `what`: its title and description.
    - `beside`: whether a short run may run it alongside others, because it is light or mostly idle.
    - `memory_mib`: how much a node may grow during the attack, apart from its legitimate work.
    - `gateway_mib`: the same limit for a gateway.
    """

    name: str
    what: str
    attack: Callable[[Scene, Tries], Awaitable[None]]
    form: str = "plain"
    beside: bool = False
    memory_mib: int = 64
    gateway_mib: int = 32


ROWS = (
    Row("no key", "Hello without a key; requests before, after or instead of Hello", keys.no_key),
    Row("wrong key", "almost correct keys, hashes of keys, and random keys", keys.wrong_key),
    Row("revoked key", "open sessions, waiting claims and new connections", keys.revoked_key),
    Row("insufficient role", "every request that the role does not permit", keys.small_role),
    Row(
        "another queue",
        "by name, in batches and lists, by task id, token and worker",
        queues.other_queue,
    ),
    Row(
        "unknown peer",
        "on the Raft port: a missing or wrong secret, under any name",
        peers.unknown_peer,
    ),
    Row("replayed handshake", "recorded, recombined, reflected", peers.replayed_challenges),
    Row(
        "malicious peer",
        "has the secret, and sends random bytes, memory bombs, messages of 30 MiB and wrong"
        " authentication codes",
        peers.mad_peer,
        memory_mib=256,
    ),
    Row("oversized frames", "up to 4 GiB, before authentication", noise.oversized_frames),
    Row(
        "memory bombs",
        "msgpack that is deeply nested, very wide or has false lengths, with and without"
        " credentials",
        noise.memory_bombs,
        memory_mib=192,
    ),
    Row("hostile pickles", "in 260 wrappings, on every port, as payloads", noise.hostile_pickles),
    Row(
        "misused HTTP",
        "invalid paths and methods, endless headers, incomplete requests",
        crowds.http,
    ),
    Row("random bytes", "on every port, after valid prefixes", noise.random_bytes),
    Row("slow frames", "sent one byte at a time, on every port", noise.slow_frames, beside=True),
    Row(
        "connection flood",
        "connections that send nothing",
        crowds.crowd,
        beside=True,
        memory_mib=128,
    ),
    Row(
        "plaintext", "with a valid key, on ports that require TLS", listeners.plaintext, form="tls"
    ),
    Row(
        "foreign certificate",
        "a certificate that is missing, expired, a node's or from another authority; a valid one"
        " without an API key",
        listeners.client_certificates,
        form="tls",
    ),
    Row(
        "node impersonation",
        "on the Raft port: a certificate that is missing, a client's, another node's or from"
        " another authority; a non-member with a valid one that sends every peer message",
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
        "every route and gRPC call, and every view and action of the web UI",
        gateway_keys.no_key,
        form="gateway",
        beside=True,
    ),
    Row(
        "gateway: wrong key",
        "almost correct keys, random keys and forged cookies",
        gateway_keys.wrong_key,
        form="gateway",
        beside=True,
    ),
    Row(
        "gateway: insufficient role",
        "every route and call that a viewer, producer or worker may not use; the web UI's actions",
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
        "gateway: cross-site requests",
        "forms, scripts, images and frames, with an admin's cookie",
        sites.other_sites,
        form="gateway",
        beside=True,
    ),
    Row(
        "gateway: connection flood",
        "more connections than a port accepts, more waiting calls than a key may have",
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
        "headers, bodies and gRPC messages, sent one byte at a time",
        connections.slow,
        form="gateway",
        beside=True,
    ),
    Row(
        "protected mode",
        "from outside loopback, at a node without keys: every request, route and gRPC call, the"
        " web UI, and forged proxy headers",
        outside.protected_mode,
        form=PROTECTED,
    ),
)
