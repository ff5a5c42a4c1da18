"""Processes that a task forks are ended by SIGTERM, however soon it comes."""

import os
import subprocess
import sys

import pytest

# Without the signals held back during a fork, one of some hundred was lost, and `join` hung.
PROGRAM = """
import multiprocessing, time
from taskq.worker.executors.child import Signals

signals = Signals()
for _ in range(200):
    process = multiprocessing.get_context("fork").Process(target=time.sleep, args=(60,))
    process.start()
    process.terminate()
    process.join()
print("all ended")
"""


@pytest.mark.slow
def test_a_forked_process_hears_a_signal_at_once() -> None:
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM],
        env={**os.environ, "PYTHONPATH": os.getcwd()},
        capture_output=True,
        text=True,
        timeout=50,
    )
    assert done.stdout == "all ended\n", done.stderr
