"""The situations of docs/internals/leases.md on real nodes, for all four holders at once."""

import asyncio
import json
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any
from uuid import UUID

import psutil
import pytest

import taskq
from chaos.live.cluster import LiveCluster
from chaos.live.node import LiveNode
from taskq.cli.node.keys import entry_of, hash_of
from taskq.commands import TransferLeadership
from taskq.limits import WEBHOOK_QUEUE
from tests.integration.config.test_webhook_keys import settings
from tests.integration.contrib_celery.programs import PATIENCE
from tests.integration.gateway.grpc_node import GRPC
from tests.nodes import ROOT
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

PROGRAMS = ("worker", "celery", "grpc")
KINDS = (*PROGRAMS, "webhooks")
ADMIN, WORKER = "tq_admin-0123456789abcdef0123456789", "tq_worker-0123456789abcdef0123456789"
LEASE_SECS = 4  # of the programs


class Four:
    """Nodes, the three programs, and for each kind the socket to which its runs connect."""

    def __init__(self, home: Path, count: int, stack: ExitStack) -> None:
        self.home = home
        self.ports = {
            one: stack.enter_context(socket.create_server(("127.0.0.1", 0))) for one in KINDS
        }
        self.runs: dict[str, socket.socket] = {}
        self.ids: dict[str, UUID] = {}
        self._stack = stack
        self._receiver = f"http://127.0.0.1:{self.ports['webhooks'].getsockname()[1]}"
        given = GRPC | settings(self._receiver, timeout_secs=120)
        self.cluster = stack.enter_context(LiveCluster(home, count, given))
        self.cluster.key = ADMIN
        self.allow(ADMIN, WORKER)
        self.cluster.start()
        asyncio.run(self.cluster.whole())
        self.node: LiveNode = self.cluster.nodes["n1"]
        self.url = self.cluster.url.replace("://", f"://{ADMIN}@")
        self.client = stack.enter_context(taskq.Client(self.url))
        self.programs = {kind: self._start(kind) for kind in PROGRAMS}

    def allow(self, *keys: str) -> None:
        entries = [entry_of(hash_of(key), "admin", "*", key[:8]) for key in keys]
        for node in self.cluster.nodes.values():
            node.config = self.home / "taskq.yaml"
        aside = self.home / "aside"
        aside.write_text(json.dumps({"auth": {"enabled": True, "api_keys": entries}}))
        aside.rename(self.home / "taskq.yaml")

    def _start(self, kind: str) -> subprocess.Popen[bytes]:
        address = self.cluster.url
        if kind == "grpc":
            until(self.node.is_serving, within_secs=PATIENCE)
            address = self.node.addresses()["grpc"]
        port = str(self.ports[kind].getsockname()[1])
        command = [
            sys.executable,
            str(Path(__file__).with_name("programs.py")),
            kind,
            address,
            port,
        ]
        given = {**os.environ, "PYTHONPATH": str(ROOT), "TASKQ_API_KEY": WORKER}
        with (self.home / f"{kind}.log").open("w") as log:
            program = subprocess.Popen(command, env=given, stdout=log, stderr=log)
        self._stack.callback(program.wait)
        self._stack.callback(program.kill)
        return program

    def log(self, kind: str) -> str:
        return (self.home / f"{kind}.log").read_text()

    def submit(self, kind: str) -> UUID:
        queue = WEBHOOK_QUEUE if kind == "webhooks" else kind
        before = {task.id for task in self.client.tasks(queue=queue)}
        if kind == "webhooks":
            self.client.submit("orders", notify=self._receiver).cancel()
        elif kind == "celery":
            from kombu import Connection

            import taskq.contrib.celery  # noqa: F401

            with Connection(self.url) as connection:
                connection.Producer().publish("", routing_key=kind)
        else:
            self.client.submit(kind, b'{"args": []}')
        (new,) = {task.id for task in self.client.tasks(queue=queue)} - before
        return new

    def begin(self) -> None:
        """Each kind gets a task, and starts it."""
        self.ids = {kind: self.submit(kind) for kind in KINDS}
        self.accept(*KINDS)

    def accept(self, *kinds: str) -> None:
        for kind in kinds:
            self.ports[kind].settimeout(PATIENCE)
            self.runs[kind] = self._stack.enter_context(self.ports[kind].accept()[0])

    def finish(self, *kinds: str) -> None:
        for kind in kinds:
            self.runs[kind].sendall(b"HTTP/1.1 204 No Content\r\n\r\n")

    def expect_stops(self, *kinds: str) -> None:
        for kind in kinds:
            self.runs[kind].settimeout(60)  # less than the time-out of a webhook
            with suppress(ConnectionResetError):
                while self.runs[kind].recv(4096):
                    pass

    def expect(self, state: str, attempt: int | None, *kinds: str) -> None:
        for kind in kinds:
            until(
                lambda kind=kind: self.client.status(self.ids[kind]).state.name == state,
                within_secs=PATIENCE,
            )
            assert attempt in (None, self.client.status(self.ids[kind]).attempt), kind

    def registered(self) -> set[str]:
        return {worker.name.partition("@")[0] for worker in self.client.workers()}


@contextmanager
def busy(home: Path, count: int) -> Iterator[Four]:
    with ExitStack() as stack:
        four = Four(home, count, stack)
        four.begin()
        yield four


@pytest.fixture
def four(tmp_path: Path) -> Iterator[Four]:
    with busy(tmp_path, 1) as made:
        yield made


def test_long_runs_outlast_the_leader(tmp_path: Path) -> None:
    with busy(tmp_path, 3) as four:
        time.sleep(LEASE_SECS + 2)
        (delivery,) = four.client.explain([four.ids["webhooks"]])
        spare = "n3" if delivery.worker_name == "webhooks@n2" else "n2"
        if asyncio.run(four.cluster.leader()) != spare:
            four.client.call(TransferLeadership(spare))
            until(lambda: asyncio.run(four.cluster.leader()) == spare, within_secs=PATIENCE)
        four.cluster.kill(spare)
        four.finish(*KINDS)
        four.expect("COMPLETED", 1, *KINDS)


def test_outcomes_wait_for_a_node_that_is_unreachable(four: Four) -> None:
    """For longer than a lease, and than the time-out of a request."""
    four.cluster.pause("n1")
    four.finish(*KINDS)
    time.sleep(33)
    four.cluster.resume("n1")
    four.expect("COMPLETED", 1, *KINDS)
    four.begin()


def test_a_stale_token_stops_the_run(four: Four) -> None:
    for task_id in four.ids.values():
        four.client.cancel(task_id, force=True)
    four.expect_stops(*KINDS)
    four.begin()
    four.finish(*KINDS)
    four.expect("COMPLETED", 1, *KINDS)


def test_a_stalled_process_loses_its_leases_and_registers_again(four: Four) -> None:
    (gateway,) = psutil.Process(four.node.pid).children()
    stalled: list[Any] = [gateway, four.programs["worker"], four.programs["celery"]]
    for process in stalled:
        process.send_signal(signal.SIGSTOP)
    try:
        until(lambda: not four.registered(), within_secs=PATIENCE)
        until(
            lambda: four.client.status(four.ids["webhooks"]).attempts[0].outcome != "running",
            within_secs=PATIENCE,
        )
    finally:
        for process in stalled:
            process.send_signal(signal.SIGCONT)
    four.expect_stops(*KINDS)
    four.accept(*KINDS)
    assert four.registered() == set(PROGRAMS)
    four.finish(*KINDS)
    # A claim that waited may have got the task during the stall. That lease has expired, too.
    four.expect("COMPLETED", None, *KINDS)


def test_a_revoked_key_ends_its_users_and_fails_no_task(four: Four) -> None:
    four.allow(ADMIN)
    os.kill(four.node.pid, signal.SIGHUP)
    until(lambda: "keys replaced" in four.node.log.read_text(), within_secs=PATIENCE)
    for kind in PROGRAMS:
        assert four.programs[kind].wait(PATIENCE) == 1
        assert "UNAUTHENTICATED" in four.log(kind)
    four.finish("webhooks")  # the gateway needs no key
    four.expect("COMPLETED", 1, "webhooks")
    four.expect("READY", 1, *PROGRAMS)


def test_nothing_is_started_after_a_stop_began(four: Four) -> None:
    """Each has room for a second task, so a claim of it waits at the node."""
    late = {}
    for kind in PROGRAMS:
        four.programs[kind].terminate()
        until(lambda kind=kind: "Stopping" in four.log(kind), within_secs=PATIENCE)
        late[kind] = four.submit(kind)
    four.finish("worker", "celery")
    for kind in PROGRAMS:
        assert four.programs[kind].wait(PATIENCE) == 0
    four.expect("COMPLETED", 1, "worker", "celery")
    four.expect("READY", 0, "grpc")  # a stream that ends releases its tasks
    assert not four.registered()
    four.ids |= late
    four.expect("READY", 0, *PROGRAMS)

    four.node.terminate()
    four.expect_stops("webhooks")
    four.node.spawn()
    four.accept("webhooks")
    four.expect("LEASED", 1, "webhooks")  # released, so the first attempt did not count
