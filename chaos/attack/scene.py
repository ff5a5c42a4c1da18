"""Sets up the cluster under attack: three nodes that require API keys, and their data.

The keys are in a file that the nodes watch. There are four setups, called *forms*:

- `plain`: the client port is unencrypted, and the Raft port uses a shared secret.
- `tls`: all ports use TLS, and clients also need certificates.
- `gateway`: like `plain`, with REST, gRPC and the web UI.
- `protected`: one node with a gateway, but without keys, and with the default `broker.host`.
"""

import asyncio
import hashlib
import os
import random
import resource
import secrets
import signal
import ssl
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import psutil

from chaos.attack.papers import Papers
from chaos.attack.stranger import Stranger
from chaos.live.cluster import LiveCluster
from chaos.live.node import START_SECS
from taskq import AsyncClient

MIB = 1 << 20
# Whose key is whose: name -> (role, queues).
HOLDERS = {
    "admin": ("admin", "*"),
    "worker": ("worker", "*"),
    "producer": ("producer", "*"),
    "leaver": ("worker", "*"),
    "our_producer": ("producer", "ours.*"),
    "our_worker": ("worker", "ours.*"),
    "our_admin": ("admin", "ours.*"),
    "viewer": ("viewer", "*"),
    "our_viewer": ("viewer", "ours.*"),
    "their_producer": ("producer", "theirs.*"),
    "leaving_admin": ("admin", "*"),
}
# What one connection may hold; the rest of a node's limits are as they come.
SETTINGS = {"broker.max_bytes_in_flight": 2 * MIB, "auth.enabled": True}
GATEWAY_SETTINGS: dict[str, Any] = {
    "broker.max_bytes_in_flight": 64 * MIB,  # the default, with which the largest bodies pass
    "api.enable_rest": True,
    "api.enable_grpc": True,
    "api.rest_port": 0,
    "api.grpc_port": 0,
    # Lower than the defaults, so that a short run reaches them.
    "api.request_timeout_secs": 3,
    "api.max_connections": 300,
    "api.max_waiting_calls_per_key": 100,
}
# No process of the cluster can allocate more (RLIMIT_DATA, which also counts threads' stacks).
# A row that takes it there fails, and the machine is not harmed.
MEMORY_CAP = 1024 * MIB
# A node reads changed keys within some seconds, and at once on SIGHUP.
REVOKE_SECS = 10.0
LOOK_SECS = 0.05


@dataclass(frozen=True)
class Amount:
    """How much of each attack: seconds of noise, connections of a crowd, tries of a kind."""

    noise_secs: float
    crowd: int
    tries: int
    gateway_count: int = 3


@dataclass
class Scene:
    """Three nodes that require keys, and the tasks that they hold during an attack.

    `papers`: certificates, None where there are none.
    """

    cluster: LiveCluster
    home: Path
    amount: Amount
    papers: Papers | None = None
    chance: random.Random = field(default_factory=lambda: random.Random(1))
    keys: dict[str, str] = field(default_factory=dict)
    has_gateways: bool = False
    gateway_pids: list[int] = field(default_factory=list)

    @classmethod
    def plain(cls, home: Path, amount: Amount) -> Scene:
        """With keys, and a secret between the nodes; not running yet."""
        return cls._made(home, amount, {}, None)

    @classmethod
    def tls(cls, home: Path, amount: Amount) -> Scene:
        """With keys and certificates; not running yet."""
        papers = Papers(home / "papers")
        settings = {
            "api.enable_tls": True,
            "api.client_ca_file": papers.ca,
            "monitoring.enable_tls": True,
        }
        return cls._made(home, amount, settings, papers)

    @classmethod
    def gateway(cls, home: Path, amount: Amount) -> Scene:
        """With keys, and a gateway beside each node; not running yet."""
        scene = cls._made(home, amount, GATEWAY_SETTINGS, None, amount.gateway_count)
        scene.has_gateways = True
        return scene

    @classmethod
    def protected(cls, home: Path, amount: Amount) -> Scene:
        """In protected mode; not running yet. It listens on all addresses: see `namespace.py`."""
        scene = cls._made(home, amount, {**GATEWAY_SETTINGS, "auth.enabled": False}, None, 1)
        scene.has_gateways = True
        for node in scene.cluster.nodes.values():
            node.config = None
            del node.settings["broker.host"]
        return scene

    @classmethod
    def _made(
        cls,
        home: Path,
        amount: Amount,
        settings: Mapping[str, Any],
        papers: Papers | None,
        count: int = 3,
    ) -> Scene:
        cluster = LiveCluster(home / "nodes", count, {**SETTINGS, **settings})
        scene = cls(cluster, home, amount, papers)
        scene.keys = {holder: f"tq_{secrets.token_urlsafe(24)}" for holder in HOLDERS}
        scene._write_keys()
        for name, node in cluster.nodes.items():
            node.config = scene._file
            if papers is not None:
                node.settings |= papers.settings(name)
        return scene

    @property
    def _file(self) -> Path:
        return self.home / "taskq.yaml"

    def _write_keys(self) -> None:
        self.home.mkdir(parents=True, exist_ok=True)
        lines = ["auth:", "  api_keys:"]
        for holder, key in self.keys.items():
            role, queues = HOLDERS[holder]
            digest = hashlib.sha256(key.encode()).hexdigest()
            known = f'hash: "sha256:{digest}", role: {role}, queues: "{queues}", name: {holder}'
            lines.append(f"    - {{{known}}}")
        aside = self._file.with_name("taskq.yaml.new")
        aside.write_text("\n".join(lines) + "\n")
        aside.replace(self._file)

    def revoke(self, holder: str) -> str:
        """Takes a key out of the file, and tells the nodes to look; the key."""
        key = self.keys.pop(holder)
        self._write_keys()
        for node in self.cluster.nodes.values():
            os.kill(node.pid, signal.SIGHUP)
        return key

    # --- ways in ----------------------------------------------------------------------------------

    @property
    def client_ports(self) -> list[int]:
        """Of each node."""
        return [node.port for node in self.cluster.nodes.values()]

    @property
    def raft_ports(self) -> list[int]:
        """Of each node."""
        return list(self.cluster.raft_ports.values())

    @property
    def monitoring_ports(self) -> list[int]:
        """Of each node that serves."""
        return self._ports_of("monitoring")

    @property
    def rest_ports(self) -> list[int]:
        """Of each node's gateway."""
        return self._ports_of("rest")

    @property
    def grpc_ports(self) -> list[int]:
        """Of each node's gateway."""
        return self._ports_of("grpc")

    def _ports_of(self, name: str) -> list[int]:
        addresses = [node.addresses()[name] for node in self.cluster.nodes.values()]
        return [int(one.rpartition(":")[2]) for one in addresses]

    @property
    def ports(self) -> list[int]:
        """Every port that somebody listens on."""
        return [*self.client_ports, *self.raft_ports, *self.monitoring_ports]

    def context(self) -> ssl.SSLContext | None:
        """What a client that belongs here connects with."""
        return None if self.papers is None else self.papers.context("client")

    def client(self, holder: str) -> AsyncClient:
        """A client that belongs here."""
        urls = self.cluster.url.partition("://")[2]
        if self.papers is None:
            return AsyncClient(f"taskq://{self.keys[holder]}@{urls}", timeout=30)
        return AsyncClient(
            f"taskqs://{self.keys[holder]}@{urls}", timeout=30, **self.papers.client_files()
        )

    # --- what the nodes hold ----------------------------------------------------------------------

    @property
    def node_pids(self) -> list[int]:
        """Of each node."""
        return [node.pid for node in self.cluster.nodes.values()]

    def files(self) -> list[int]:
        """Open descriptors of each node, and of each gateway."""
        return [_file_count(pid) for pid in (*self.node_pids, *self.gateway_pids)]

    def lasting_files(self) -> list[int]:
        """The same without the sockets between a node and its gateway, which keeps idle ones for a
        minute. They have no names, and their number is bounded."""
        pids = (*self.node_pids, *self.gateway_pids)
        pairs = (_pair_count(pid) if self.has_gateways else 0 for pid in pids)
        return [count - paired for count, paired in zip(self.files(), pairs, strict=True)]

    def gateways(self) -> list[int]:
        """The process ids of the gateways that run now."""
        found = []
        for pid in self.node_pids:
            with suppress(psutil.Error):
                children = psutil.Process(pid).children()
                found += [one.pid for one in children if "cluster.gateway.server" in one.cmdline()]
        return found

    def complaints(self) -> list[str]:
        """What the nodes' logs hold that no attack may bring about: bugs, and ends."""
        found = []
        for name, node in self.cluster.nodes.items():
            for line in node.log_lines():
                if line.get("level") == "critical" or "exception" in line or "raw" in line:
                    found.append(f"{name}: {line.get('message') or line.get('raw')}")
        return found

    async def serving(self) -> None:
        """Waits until each node and gateway serves, and puts the cap on their memory."""
        for node in self.cluster.nodes.values():
            await node.serving()
        for port in self.rest_ports if self.has_gateways else ():
            async with await Stranger.connect(port) as probe:
                await probe.throw(b"HEAD / HTTP/1.1\r\nHost: localhost\r\n\r\n")
                await asyncio.wait_for(probe.read(), START_SECS)
        self.gateway_pids = self.gateways()
        for pid in (*self.node_pids, *self.gateway_pids):
            resource.prlimit(pid, resource.RLIMIT_DATA, (MEMORY_CAP, MEMORY_CAP))

    async def ready(self, within_secs: float) -> None:
        """Waits until each node says that it keeps up. Raises AssertionError."""
        ends = time.monotonic() + within_secs
        while lacking := [one for one in await self._lacking() if one]:
            assert time.monotonic() < ends, "; ".join(lacking)
            await asyncio.sleep(LOOK_SECS)

    async def _lacking(self) -> list[str]:
        """What each node answers to probes, where that is not good."""
        found = []
        for port in self.monitoring_ports:
            for path in ("/livez", "/readyz"):
                async with await Stranger.connect(port, self.context()) as probe:
                    await probe.throw(f"GET {path} HTTP/1.1\r\n\r\n".encode())
                    said = (await probe.rest() or b"no answer").decode()
                good = said.startswith("HTTP/1.1 200")
                found.append("" if good else f"{path} {said.splitlines()[-1]}")
        return found


def _pair_count(pid: int) -> int:
    try:
        return sum(not one.laddr for one in psutil.Process(pid).net_connections("unix"))
    except psutil.Error:
        return 0


def _file_count(pid: int) -> int:
    try:
        return len(os.listdir(f"/proc/{pid}/fd"))
    except OSError:  # it has ended, which the row reports
        return 0
