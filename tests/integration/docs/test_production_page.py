"""docs/operations/production.md, followed on one machine. Each machine of the page is a folder.

The paragraph before a block names its machine, and the file if the block is one. Blocks of the
kinds `sh` and `text` install software, create users or ask the system, and are not run.
"""

import re
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from chaos.ports import free_port
from tests.integration.docs.conftest import DOCS, beside
from tests.integration.docs.page import Block, Reader, blocks_of

NODES = ("node1", "node2", "node3")
# The words by which the page says where something is done.
MACHINES = {
    "each node": NODES,
    "node1": NODES[:1],
    "the worker's machine": ("worker1",),
    "the admin machine": ("admin",),
}
WHERE = re.compile(rf"\b(?:[Oo]n|From) ({'|'.join(MACHINES)})")
FOLDERS = ("etc/taskq", "etc/taskq-worker", "etc/systemd/system", "srv/taskq")
# The page tells the reader to repeat this command until the cluster has settled.
REPEATED = "$ taskq cluster status\n"
SETTLED_SECS = 40.0


class Site:
    """The machines of the page. `python`: that of the installation, which stands for /opt/taskq."""

    def __init__(self, reader: Callable[..., Reader], root: Path, python: str) -> None:
        self.root, self._programs = root, Path(python).parent
        self._ports = {name: {one: free_port() for one in (6379, 6380, 9091)} for name in NODES}
        (root / "bin").mkdir()
        (root / "bin/systemctl").symlink_to(Path(__file__).with_name("systemctl.sh"))
        self.readers = {}
        for name in (*NODES, "worker1", "admin"):
            for folder in FOLDERS:
                (root / name / folder).mkdir(parents=True)
            path = f"{root}/bin:{beside(python)}"
            self.readers[name] = reader(root / name, PATH=path, **self._variables(name))

    def _variables(self, machine: str) -> dict[str, str]:
        ports = self._ports.get(machine)
        if ports is None:
            return {}
        return {
            "TASKQ_BROKER__HOST": "127.0.0.1",
            "TASKQ_BROKER__PORT": str(ports[6379]),
            "TASKQ_RAFT__PORT": str(ports[6380]),
            "TASKQ_MONITORING__PROMETHEUS_PORT": str(ports[9091]),
            "TASKQ_API__REST_PORT": "0",
            "TASKQ_API__GRPC_PORT": "0",
        }

    def _local(self, text: str, machine: str) -> str:
        """A text of the page with the names, addresses and paths of this site."""
        if machine in NODES:
            text = text.replace("node1", machine).replace("taskq1", f"taskq{machine[-1]}")
        for shown, real in (
            (r"(?<![:\w])/(etc|srv|var)/", rf"{self.root / machine}/\1/"),
            ("/opt/taskq/bin", str(self._programs)),
            (r"root@taskq\$n\.example\.com:", f"{self.root}/node$n"),
            (r"root@worker1\.example\.com:", f"{self.root}/worker1"),
            ("scp -q", "cp"),
            (r"chgrp \S+ \S+ && |runuser -u taskq -- ", ""),
            (r"(--node node\d)=\S+", r"\1=127.0.0.1"),
            ("taskq up", "taskq up --port 0"),
        ):
            text = re.sub(shown, real, text)
        return re.sub(r"taskq(\d)\.example\.com(?::(\d+))?", self._address, text)

    def _address(self, found: re.Match[str]) -> str:
        return f"127.0.0.1:{self._ports[f'node{found[1]}'][int(found[2] or 6379)]}"

    def do(self, block: Block, machine: str) -> None:
        body = self._local(block.body, machine)
        if block.kind != "console":
            name = re.findall(r"`([\w/@.-]+\.(?:ya?ml|env|service|py))`", block.paragraph)[-1]
            if name == "taskq.yaml":  # copied to the nodes, each of which runs in its folder
                body = body.replace(f"{self.root / machine}/", "")
            (self.root / machine / name.lstrip("/")).write_text(body)
            return
        for command in re.split(r"^(?=\$ )", body, flags=re.MULTILINE)[1:]:
            self._type(f"{block.paragraph}\n```console\n{command}```", machine)

    def _type(self, page: str, machine: str) -> None:
        deadline = time.monotonic() + SETTLED_SECS
        while True:
            try:
                return self.readers[machine].follow(page)
            except AssertionError:
                if REPEATED not in page or time.monotonic() > deadline:
                    raise
            time.sleep(1)


def follow(reader: Callable[..., Reader], root: Path, python: str) -> Site:
    """Does everything that the page says, with the installation of `python`."""
    site = Site(reader, root, python)
    rules = blocks_of((DOCS / "operations/metrics.md").read_text("utf-8"))[-1]
    (root / "admin/taskq-alerts.yml").write_text(rules.body)
    machines: tuple[str, ...] = ()
    for block in blocks_of((DOCS / "operations/production.md").read_text("utf-8")):
        named = WHERE.findall(block.paragraph)
        machines = MACHINES[named[-1]] if named else machines
        if block.kind not in ("sh", "text"):
            for machine in machines:
                site.do(block, machine)
    return site


@pytest.mark.skipif(
    not (shutil.which("promtool") and shutil.which("systemd-analyze")),
    reason="there is no promtool or no systemd-analyze (Debian: prometheus, systemd)",
)
@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.timeout(180)
def test_the_page(reader: Callable[..., Reader], tmp_path: Path) -> None:
    site = follow(reader, tmp_path, sys.executable)
    assert site.readers["node1"].commands[-1] == "systemctl kill --signal=CONT taskq"
    assert site.readers["admin"].commands[-1] == "taskq cluster status"
    units = [
        tmp_path / "node1/etc/systemd/system/taskq.service",
        tmp_path / "worker1/etc/systemd/system/taskq-worker@shop.service",
    ]
    done = subprocess.run(["systemd-analyze", "verify", *units], capture_output=True, text=True)
    assert (done.returncode, done.stdout + done.stderr) == (0, "")
