"""docs/guides/howto/services.md: its commands, stopped as by systemd or a Procfile's platform."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from taskq.testing import Broker
from tests.integration.docs.conftest import DOCS
from tests.integration.docs.page import blocks_of
from tests.integration.examples.conftest import PROGRAMS, Started

BLOCKS = {
    one.kind: one.body for one in blocks_of((DOCS / "guides/howto/services.md").read_text("utf-8"))
}


@pytest.mark.parametrize("kind", ["ini", "procfile"])
@pytest.mark.slow
def test_a_running_task_ends_before_the_worker(tmp_path: Path, kind: str) -> None:
    folder = tmp_path / "shop"
    folder.mkdir()
    (folder / "invoices.py").write_text(BLOCKS["python"])
    (words,) = re.findall(r"taskq (worker .*)", BLOCKS[kind])
    with Broker() as broker:
        handle = broker.client().submit("invoices", b'{"args": [7]}', name="invoices.send")
        environment = os.environ | {"TASKQ_URL": broker.url}
        worker = Started([*PROGRAMS["taskq"], *words.split()], folder, environment)
        try:
            worker.printed("sending 7")
            for child in worker.nodes() if kind == "procfile" else ():
                child.terminate()
            worker.stop()
        finally:
            worker.end()
        assert (handle.status().state.name, handle.status().attempt) == ("COMPLETED", 1)


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="systemd is not installed")
def test_systemd_accepts_the_unit(tmp_path: Path) -> None:
    unit = tmp_path / "invoices.service"
    unit.write_text(BLOCKS["ini"].replace("/srv/shop/.venv", sys.prefix))
    done = subprocess.run(["systemd-analyze", "verify", unit], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert unit.name not in done.stderr
