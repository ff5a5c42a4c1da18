"""Starts the nodes to be measured, on loopback and with their own data folders."""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import psutil

from bench.harness.cgroup import MemoryGroup
from bench.harness.hardship import SlowLink
from chaos.ports import free_port
from taskq import Client
from taskq.limits import KIB

START_SECS = 20.0
RESTART_SECS = 120.0


def rss_anon(pid: int) -> int:
    """Anonymous resident memory in bytes; 0 for a process that has ended."""
    try:
        lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    except OSError:
        return 0
    return next((int(line.split()[1]) * KIB for line in lines if line.startswith("RssAnon")), 0)


class Broker:
    """One running `python -m cluster`. `settings`: `{"group.key": value}` that differ from the
    defaults; `memory`: the group that it runs in. `address` is where clients connect, `rest` the
    same for REST, `folder` its data."""

    def __init__(
        self,
        home: Path,
        settings: Mapping[str, Any],
        memory: MemoryGroup | None = None,
        *,
        has_own_session: bool = False,
    ) -> None:
        self._has_own_session = has_own_session
        self.folder = home / "data"
        home.mkdir(exist_ok=True)
        self._ready = home / "ready.json"
        self.address = self.rest = ""
        given = {
            "broker.host": "127.0.0.1",
            "broker.port": free_port(),
            "monitoring.prometheus_port": free_port(),
            "monitoring.log_level": "warning",
            "api.enable_rest": "false",
            "api.enable_grpc": "false",
            **({"api.rest_port": free_port()} if settings.get("api.enable_rest") else {}),
            "persistence.data_dir": self.folder,
            **settings,
        }
        self._command = [sys.executable, "-m", "cluster", "--ready-file", str(self._ready)]
        for key, value in given.items():
            if value is not None:  # None: for versions that lack the setting
                self._command += ["--set", f"{key}={value}"]
        self._sources = Path.cwd()  # `python -m` looks there first, also at a restart
        self._memory = memory
        if memory is not None:
            self._command = memory.command(self._command)
        self.start()

    def start(self) -> None:
        """The process; again after its end."""
        self._ready.unlink(missing_ok=True)
        self._process = subprocess.Popen(
            self._command, cwd=self._sources, start_new_session=self._has_own_session
        )

    def wait(self, secs: float = START_SECS) -> None:
        """Until it serves. Raises RuntimeError."""
        deadline = time.monotonic() + secs
        while not self._ready.exists():
            if self._process.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError("the broker did not start; its log is above")
            time.sleep(0.02)
        served = json.loads(self._ready.read_text())
        self.address, self.rest = served["broker"], served.get("rest", "")

    @property
    def pid(self) -> int:
        """Of the broker's process."""
        return self._process.pid

    def cpu_secs(self) -> float:
        """Processor time that the broker has used."""
        times = psutil.Process(self.pid).cpu_times()
        return float(times.user + times.system)

    def rss_anon(self) -> int:
        """Anonymous resident memory in bytes."""
        return rss_anon(self.pid)

    def ask_to_stop(self) -> None:
        """SIGTERM."""
        if self._process.poll() is None:
            os.kill(self.pid, signal.SIGTERM)

    def kill(self) -> None:
        """SIGKILL; it is gone when this returns."""
        self._process.kill()
        self._process.wait()

    def stop(self) -> None:
        """Ends it, cleanly if it can."""
        self.ask_to_stop()
        try:
            self._process.wait(20)
        except subprocess.TimeoutExpired:
            self.kill()
        if self._memory is not None:
            self._memory.remove()


class Cluster:
    """`count` running brokers, one or a group; a context manager. `url` names all of them.
    `memory_mib`: the hard limit of each, 0 for none (`MemoryGroup`).
    `link_bits_per_sec`: the speed of each connection between them, 0 for no limit.
    `has_own_sessions`: Linux shares a busy machine between sessions, so each gets a full share."""

    def __init__(
        self,
        count: int,
        settings: Mapping[str, Any],
        memory_mib: int = 0,
        *,
        link_bits_per_sec: float = 0,
        has_own_sessions: bool = False,
    ) -> None:
        self._home = Path(tempfile.mkdtemp(prefix="taskq-bench-"))
        ports = {f"node{number}": free_port() for number in range(1, count + 1)}
        reached_at = ports
        if link_bits_per_sec:
            reached_at = {name: SlowLink(ports[name], link_bits_per_sec).port for name in ports}
        peers = ",".join(f"{name}=127.0.0.1:{port}" for name, port in reached_at.items())
        self.brokers: dict[str, Broker] = {}
        for name, port in ports.items():
            group = {
                "raft.enabled": True,
                "raft.node_id": name,
                "raft.port": port,
                "raft.peers": peers,
            }
            if link_bits_per_sec:
                group["raft.advertise"] = f"127.0.0.1:{reached_at[name]}"
            given = {**(group if count > 1 else {}), **settings}
            memory = MemoryGroup(f"{self._home.name}-{name}", memory_mib) if memory_mib else None
            self.brokers[name] = Broker(
                self._home / name, given, memory, has_own_session=has_own_sessions
            )
        try:
            self._wait()
        except BaseException:
            self.__exit__()
            raise
        addresses = ",".join(broker.address for broker in self.brokers.values())
        self.url = f"taskq://{addresses}"
        with Client(self.url, timeout=START_SECS) as client:
            self.leader = client.stats().node_id  # answered by who leads

    def _wait(self, secs: float = START_SECS) -> None:
        for broker in self.brokers.values():
            broker.wait(secs)

    def kill(self) -> None:
        """SIGKILL for all."""
        for broker in self.brokers.values():
            broker.kill()

    def restart(self) -> None:
        """Starts all again, with what their disks hold; until they answer."""
        for broker in self.brokers.values():
            broker.start()
        self._wait(RESTART_SECS)

    @property
    def followers(self) -> list[Broker]:
        """Those that do not lead."""
        return [broker for name, broker in self.brokers.items() if name != self.leader]

    def cpu_secs(self) -> float:
        """Processor time that all brokers have used."""
        return sum(broker.cpu_secs() for broker in self.brokers.values())

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        for broker in self.brokers.values():
            broker.ask_to_stop()
        for broker in self.brokers.values():
            broker.stop()
        shutil.rmtree(self._home, ignore_errors=True)
