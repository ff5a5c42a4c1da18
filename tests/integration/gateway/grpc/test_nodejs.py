"""examples/grpc: a worker and a producer in Node.js that have nothing but `taskq.proto`."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.integration.gateway.grpc_node import PROTO, grpc_node

EXAMPLE = Path(__file__).parents[4] / "examples" / "grpc"

pytestmark = [
    pytest.mark.slow,  # it installs two packages
    pytest.mark.skipif(
        shutil.which("npm") is None, reason="npm is not installed: examples/grpc was NOT tested"
    ),
]


def test_it_works_and_says_what_failed(tmp_path: Path) -> None:
    folder = tmp_path / "example"
    shutil.copytree(EXAMPLE, folder)
    shutil.copy(PROTO, folder)
    install = ["npm", "install", "--no-audit", "--no-fund", "--prefer-offline"]
    subprocess.run(install, cwd=folder, check=True, capture_output=True, timeout=50)
    with grpc_node(tmp_path) as (node, _):
        environment = {**os.environ, "TASKQ_GRPC": node.addresses()["grpc"]}

        def submit(*words: str) -> str:
            done = subprocess.run(
                ["node", "submit.js", *words],
                cwd=folder,
                env=environment,
                capture_output=True,
                text=True,
                timeout=30,
            )
            return done.stdout + done.stderr

        with subprocess.Popen(
            ["node", "worker.js"],
            cwd=folder,
            env=environment,
            stdout=subprocess.PIPE,
            text=True,
        ) as worker:
            try:
                assert worker.stdout is not None
                assert worker.stdout.readline() == "Worker for texts.\n"
                assert submit("upper", "hello") == "HELLO\n"
                assert submit("lower", "x") == ('TASK_STATE_DEAD: no function is called "lower"\n')
                worker.terminate()
                assert worker.wait(20) == 0
            finally:
                worker.kill()
