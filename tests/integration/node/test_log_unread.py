"""Whatever becomes of its log, a node serves on, answers probes, and stops when it is asked to."""

import fcntl
import os
import signal
import subprocess
import sys
import termios
import time
from pathlib import Path

import pytest

from chaos.live.node import LiveNode
from taskq import Client
from tests.nodes import serving_node
from tests.waiting import until

pytestmark = pytest.mark.slow

PATIENCE_SECS = 30.0
PIPE_SIZE = 4096
# Each leaves one line in the audit log: far more than the pipe holds.
ACTS = 200


def work_and_stop(node: LiveNode) -> None:
    with Client(node.url, timeout=10) as client:
        client.submit("q")
        for _ in range(ACTS // 2):
            client.pause_queue("q")
            client.resume_queue("q")
        client.submit("q")
    assert node.end(signal.SIGTERM) == 0


def test_a_pipe_that_nobody_reads(tmp_path: Path) -> None:
    reader, writer = os.pipe()
    fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, PIPE_SIZE)
    with serving_node(tmp_path, output=writer) as node:
        work_and_stop(node)
    os.close(writer)
    os.close(reader)


def test_a_pipe_whose_reader_has_gone(tmp_path: Path) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    with serving_node(tmp_path, output=writer) as node:
        work_and_stop(node)
    os.close(writer)


def test_a_full_disk(tmp_path: Path) -> None:
    with open("/dev/full", "wb") as log, serving_node(tmp_path, output=log.fileno()) as node:
        work_and_stop(node)


def test_a_terminal_that_is_stopped(tmp_path: Path) -> None:
    person, terminal = os.openpty()
    with serving_node(tmp_path, output=terminal) as node:
        termios.tcflow(terminal, termios.TCOOFF)  # as Ctrl-S does
        work_and_stop(node)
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
        until(
            lambda: up.poll() is not None or (lock.exists() and lock.read_text("utf-8")),
            within_secs=PATIENCE_SECS,
        )
        assert up.poll() is None
        time.sleep(2)
        up.send_signal(signal.SIGINT)
        assert up.wait(PATIENCE_SECS) == 0
    finally:
        up.kill()
        up.wait()
        os.close(reader)
        os.close(writer)
