"""Runs three node processes with TLS on every port. Tests can observe the traffic between them."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from chaos.live.cluster import LiveCluster
from taskq import Client
from taskq.commands import GetCluster
from taskq.results import ClusterStatus
from tests.integration.tls.files import LOCAL, Files
from tests.nodes import bring_up
from tests.waiting import until

NAMES = ("n1", "n2", "n3")
PATIENCE_SECS = 20.0


class TlsCluster:
    """Three nodes with certificates. `files` also has one for the client "mailer".

    - `through`: maps a node's Raft port to the port at which the others connect to it.
    - `advertised`: a host that the nodes advertise to clients, but that their certificates do not
      cover.
    """

    def __init__(
        self,
        home: Path,
        through: Callable[[int], int] = lambda port: port,
        advertised: str | None = None,
    ) -> None:
        self.files = Files(home / "certs")
        self.mailer = self.files.client("mailer")
        self.members = LiveCluster(home)
        self.nodes = self.members.nodes
        self.raft_ports = self.members.raft_ports
        peer_ports = {name: through(port) for name, port in self.raft_ports.items()}
        peers = ",".join(f"{name}={LOCAL}:{port}" for name, port in peer_ports.items())
        for name, node in self.nodes.items():
            del node.settings["raft.secret"]  # the certificates take its place
            node.settings |= {
                "raft.peers": peers,
                **self.files.api(name),
                **self.files.raft(name),
                "api.client_ca_file": self.files.ca,
                "monitoring.enable_tls": True,
            }
            if advertised is not None:
                node.settings["broker.advertise"] = f"{advertised}:{node.port}"

    @property
    def tls(self) -> dict[str, Path]:
        """The options that a client needs besides the URL."""
        cert, key = self.mailer
        return {"ca_file": self.files.ca, "cert_file": cert, "key_file": key}

    @property
    def url(self) -> str:
        """The URL that lists all nodes."""
        return "taskqs://" + ",".join(f"{LOCAL}:{node.port}" for node in self.nodes.values())

    def client(self, timeout: float = PATIENCE_SECS) -> Client:
        """Returns a client that has a certificate."""
        return Client(self.url, timeout=timeout, **self.tls)

    def status(self) -> ClusterStatus:
        """Returns the cluster's status, as the leader reports it."""
        with self.client() as client:
            status: ClusterStatus = client.call(GetCluster())
        return status

    def whole(self) -> None:
        """Waits until every node leads or follows."""
        with self.client() as client:

            def roles() -> list[str]:
                return sorted(member.role for member in client.call(GetCluster()).members)

            until(lambda: roles() == ["follower", "follower", "leader"], seen=roles)

    def log(self, name: str) -> str:
        """Returns the text of a node's log."""
        return self.nodes[name].log.read_text("utf-8")


@contextmanager
def running(home: Path, **options: Any) -> Iterator[TlsCluster]:
    """Starts a `TlsCluster`, and yields it once it serves. Kills it afterwards."""
    cluster = TlsCluster(home, **options)
    with cluster.members:
        bring_up(*cluster.nodes.values())
        cluster.whole()
        yield cluster


class Taps:
    """TCP relays that record all their traffic in `heard`. They run in their own thread."""

    def __init__(self) -> None:
        self.heard = bytearray()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()

    def tap(self, port: int) -> int:
        """Starts a relay to `port`, and returns the port on which it listens."""

        async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            try:
                target_reader, target_writer = await asyncio.open_connection(LOCAL, port)
            except OSError:
                writer.close()
                return
            await asyncio.gather(
                self._pass(reader, target_writer), self._pass(target_reader, writer)
            )

        serving = asyncio.run_coroutine_threadsafe(
            asyncio.start_server(relay, LOCAL, 0), self._loop
        )
        return int(serving.result(5).sockets[0].getsockname()[1])

    async def _pass(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while data := await reader.read(65_536):
                self.heard += data
                writer.write(data)
        except ConnectionError:
            pass
        writer.close()

    def stop(self) -> None:
        """Ends the thread."""
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(5)
