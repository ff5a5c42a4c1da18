"""Runs a cluster of several nodes on this machine, for `taskq up --nodes 3` and `taskq demo`.

The cluster's folder contains:

    cluster.json                the manifest, which records the number of nodes
    raft-secret                 the secret with which the nodes authenticate each other
    node1/, node2/, ...         each node's data
    node1.log, node2.log, ...   each node's log
"""

import contextlib
import json
import secrets
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path

from taskq.cli.command import Failure
from taskq.cli.local.nodes.ports import free_ports
from taskq.cli.local.processes.process import LOCAL_HOST, Member, NodeProcess, local_node
from taskq.cli.local.processes.supervised import Supervised
from taskq.cli.private_file import write_private
from taskq.client import Client
from taskq.commands import GetCluster
from taskq.errors import TaskqError
from taskq.results import ClusterStatus

# A node is no longer restarted after it has exited this many times in quick succession.
SHORT_LIVES_MAX = 6
STATUS_TIMEOUT_SECS = 1.0
# The format version of the manifest.
FORMAT = 1
LOG_SIZE_MAX = 10 * 1024 * 1024
SECRET_SIZE_MIN = 16
_MANIFEST_NAME = "cluster.json"
# Patterns that match every file in the cluster's folder, for `.gitignore`.
_PATTERNS = (_MANIFEST_NAME, "raft-secret", "node[1-9]", "node[1-9].*")


class LocalCluster:
    """Starts and supervises nodes that listen only on this machine.

    - `data`: the cluster's folder.
    - `scratch`: a folder for temporary files.
    - `ports`: the client port of each node.
    - `held`: defers Ctrl-C until the end of a `with held():` block.
    - `monitoring_ports`: the metrics port of each node, or None to use free ports.
    - `rest_ports`, `grpc_ports`: the API ports of each node, or None to disable that API.
    - `remove_scratch`: whether the nodes remove `scratch` if this process is killed.

    Raises Failure if `data` belongs to a single broker or to a cluster of another size.
    """

    def __init__(
        self,
        data: Path,
        scratch: Path,
        ports: list[int],
        *,
        held: Callable[[], AbstractContextManager[None]],
        log_level: str = "info",
        monitoring_ports: list[int] | None = None,
        rest_ports: list[int] | None = None,
        grpc_ports: list[int] | None = None,
        remove_scratch: bool = False,
    ) -> None:
        from cluster.storage.folder.git_ignore import ignore_in_git

        count = len(ports)
        claim(data, count)
        ignore_in_git(data, _PATTERNS)
        self._held = held
        secret = secret_of(data)
        used_ports = set(ports)
        for service_ports in (monitoring_ports, rest_ports, grpc_ports):
            used_ports.update(service_ports or ())
        raft_ports = free_ports(count, used_ports)
        ids = [f"node{number}" for number in range(1, count + 1)]
        peers = ",".join(
            f"{name}={LOCAL_HOST}:{port}" for name, port in zip(ids, raft_ports, strict=True)
        )

        def starter(index: int) -> Callable[[], NodeProcess]:
            name = ids[index]

            def start() -> NodeProcess:
                return local_node(
                    data / name,
                    scratch,
                    ports[index],
                    log=log_of(data, name),
                    log_level=log_level,
                    monitoring_port=0 if monitoring_ports is None else monitoring_ports[index],
                    rest_port=None if rest_ports is None else rest_ports[index],
                    grpc_port=None if grpc_ports is None else grpc_ports[index],
                    remove_scratch=remove_scratch,
                    member=Member(name, raft_ports[index], peers, secret),
                )

            return start

        self.addresses = {
            name: f"{LOCAL_HOST}:{port}" for name, port in zip(ids, ports, strict=True)
        }
        self.nodes: list[Supervised[NodeProcess]] = []
        try:
            for index in range(count):
                self.nodes.append(Supervised(ids[index], starter(index), SHORT_LIVES_MAX))
        except BaseException:
            self.stop()
            raise

    @property
    def url(self) -> str:
        """The URL with which clients connect to the cluster."""
        return "taskq://" + ",".join(self.addresses.values())

    def wait_ready(self) -> dict[str, dict[str, str]]:
        """Waits until all nodes are listening, and returns their addresses by node id.

        Raises Failure if a node does not start.
        """
        return {node.name: node.process.wait_ready() for node in self.nodes}

    def poll(self) -> list[str]:
        """Restarts nodes that have exited, and returns a message for each exit and restart."""
        with self._held():
            return [text for node in self.nodes for text in node.poll(time.monotonic())]

    @property
    def given_up(self) -> bool:
        """Whether every node has failed too often to be restarted."""
        return all(node.given_up for node in self.nodes)

    def kill(self, name: str) -> None:
        """Kills a node, as a crash would."""
        next(node for node in self.nodes if node.name == name).kill()

    def stop(self) -> None:
        """Asks all nodes to end, and waits for them."""
        for node in self.nodes:
            node.process.terminate()
        for node in self.nodes:
            node.process.stop()


def status_of(client: Client) -> ClusterStatus | None:
    """Returns the connected node's view of the cluster, or None if the request fails."""
    try:
        status: ClusterStatus = client.call(GetCluster(stale=True), STATUS_TIMEOUT_SECS)
    except TaskqError:
        return None
    return status


def nodes_in(data: Path) -> int | None:
    """Returns the size of the cluster in the folder `data`, or None if it contains no cluster.

    Raises Failure if the manifest is invalid or has a newer format.
    """
    try:
        manifest = json.loads((data / _MANIFEST_NAME).read_text())
        if manifest["format"] > FORMAT:
            raise Failure(f"{data} was created by a newer version of taskq.")
        return int(manifest["nodes"])
    except FileNotFoundError:
        return None
    except (ValueError, KeyError, TypeError) as error:
        raise Failure(f"{data / _MANIFEST_NAME} is unreadable: {error}") from None


def claim(data: Path, count: int) -> None:
    """Writes the manifest for a cluster of `count` nodes, unless the folder already has one.

    Raises Failure if the folder belongs to a single broker or to a cluster of another size.
    """
    if (data / "node.json").exists():  # A node writes this file into its own data folder.
        raise Failure(
            f"{data} holds the tasks of a single broker. Omit --nodes, or choose another folder"
            " with --data."
        )
    existing_count = nodes_in(data)
    if existing_count is not None and existing_count != count:
        raise Failure(f"{data} holds a cluster of {existing_count} nodes, not of {count}.")
    if existing_count is None:
        data.mkdir(mode=0o700, parents=True, exist_ok=True)
        temporary = data / f"{_MANIFEST_NAME}.new"
        temporary.write_text(json.dumps({"format": FORMAT, "nodes": count}) + "\n")
        temporary.replace(data / _MANIFEST_NAME)


def secret_of(data: Path) -> str:
    """Returns the secret that the cluster's nodes share, and creates it on first use."""
    path = data / "raft-secret"
    with contextlib.suppress(FileNotFoundError):
        secret = path.read_text().strip()
        if len(secret) >= SECRET_SIZE_MIN:
            return secret
        # A crash truncated the file. Replacing it is safe, because only these nodes use it.
        path.unlink()
    secret = secrets.token_urlsafe(32)
    write_private(path, f"{secret}\n".encode())
    return secret


def log_of(data: Path, name: str) -> Path:
    """Returns the path of a node's log. A large log is first rotated to `NAME.log.1`."""
    path = data / f"{name}.log"
    if path.exists() and path.stat().st_size > LOG_SIZE_MAX:
        path.replace(path.with_name(f"{name}.log.1"))
    if not path.exists():
        path.touch(mode=0o660)  # In an existing folder, others could read it by default.
    return path
