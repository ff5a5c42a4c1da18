"""Whatever becomes of its log, a node serves on, answers probes, and stops when it is asked to."""

from __future__ import annotations

import fcntl
import os
import signal
import subprocess
import sys
import termios
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from chaos.ports import free_ports
from taskq import Client

pytestmark = pytest.mark.slow

PATIENCE_SECS = 30.0
PIPE_SIZE = 4096
# Each leaves one line in the audit log: far more than the pipe holds.
ACTS = 200


@contextmanager
def node(home: Path, log: int) -> Iterator[tuple[subprocess.Popen[bytes], str]]:
    """A node whose standard output and error are `log`; the process, and its URL."""
    port, ready = free_ports(1)[0], home / "ready.json"
    settings = {
        "broker.host": "127.0.0.1",
        "broker.port": port,
        "monitoring.prometheus_port": 0,
        "persistence.data_dir": home / "data",
    }
    words = [f"--set={key}={value}" for key, value in settings.items()]
    command = [sys.executable, "-m", "cluster", "--ready-file", str(ready), *words]
    process = subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
    )
    try:
        deadline = time.monotonic() + PATIENCE_SECS
        while not ready.exists():
            assert process.poll() is None
            assert time.monotonic() < deadline
            time.sleep(0.01)
        yield process, f"taskq://127.0.0.1:{port}"
    finally:
        process.kill()
        process.wait()


def work_and_stop(process: subprocess.Popen[bytes], url: str) -> None:
    with Client(url, timeout=10) as client:
        client.submit("q")
        for _ in range(ACTS // 2):
            client.pause_queue("q")
            client.resume_queue("q")
        client.submit("q")
    process.send_signal(signal.SIGTERM)
    assert process.wait(PATIENCE_SECS) == 0


def test_a_pipe_that_nobody_reads(tmp_path: Path) -> None:
    reader, writer = os.pipe()
    fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, PIPE_SIZE)
    with node(tmp_path, writer) as (process, url):
        work_and_stop(process, url)
    os.close(writer)
    os.close(reader)


def test_a_pipe_whose_reader_has_gone(tmp_path: Path) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    with node(tmp_path, writer) as (process, url):
        work_and_stop(process, url)
    os.close(writer)


def test_a_full_disk(tmp_path: Path) -> None:
    with open("/dev/full", "wb") as log, node(tmp_path, log.fileno()) as (process, url):
        work_and_stop(process, url)


def test_a_terminal_that_is_stopped(tmp_path: Path) -> None:
    person, terminal = os.openpty()
    with node(tmp_path, terminal) as (process, url):
        termios.tcflow(terminal, termios.TCOOFF)  # as Ctrl-S does
        work_and_stop(process, url)
    os.close(terminal)
    os.close(person)


@pytest.mark.parametrize("cluster", [False, True])
def test_taskq_up_stops_though_nobody_reads_what_it_says(tmp_path: Path, cluster: bool) -> None:
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    while True:
        try:
            os.write(writer, b"x")
        except BlockingIOError:
            break
    os.set_blocking(writer, True)
    taskq = str(Path(sys.executable).with_name("taskq"))
    command = [taskq, "up", "--port=0", "--nodes", "3" if cluster else "1"]
    up = subprocess.Popen(
        command, cwd=tmp_path, stdin=subprocess.DEVNULL, stdout=writer, stderr=writer
    )
    try:
        lock = tmp_path / "data" / ("node1/lock" if cluster else "lock")
        deadline = time.monotonic() + PATIENCE_SECS
        while not (lock.exists() and lock.read_text("utf-8")):
            assert up.poll() is None
            assert time.monotonic() < deadline
            time.sleep(0.01)
        time.sleep(2)
        up.send_signal(signal.SIGINT)
        assert up.wait(PATIENCE_SECS) == 0
    finally:
        up.kill()
        up.wait()
        os.close(reader)
        os.close(writer)
