"""Freezes what a release leaves behind when all its processes are killed with SIGKILL.

`python -m tests.formats.make` does so for a new release. For a release in git's history that
lacks these files, run `python -m tests.formats.crashed.make VERSION`. The nodes, the worker and
the client all run the code of the release. The files are in `tests/formats/VERSION/`:

- `crashed-one.tar.gz`: the folder of a single broker.
- `crashed-members.tar.gz`: the folders of three members. Their states and their logs end at
  different entries, and each log holds acknowledged work that no state has.
- `crashed-members.backup.gz`: a backup that the release took after it had reopened those folders.
- `crashed-ahead.tar.gz`: the folder of a single broker whose clock was a century ahead. Only
  feature level 1 has one, because its wall time cannot go back.

The JSON file of the same name says what was acknowledged (see `rounds.py`). It also has the
`effects` of `shop.py`, and the `positions`: the last entry in each node's state and log.
"""

import asyncio
import gzip
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from chaos.live.cluster import LiveCluster
from chaos.live.node import LiveNode
from chaos.live.released import RELEASES, ROOT
from taskq.commands import SubmitTask
from taskq.errors import TaskqError
from tests.formats.archives import pack_archive
from tests.formats.content import content
from tests.formats.crashed import shop
from tests.nodes import bring_up

CENTURY_SECS = 100 * 365 * 86_400
# A node writes its state once a second.
WRITTEN_SECS = 3.0


class Site:
    """The processes of a release that work on one cluster. `code` is the folder of its packages."""

    def __init__(self, code: Path, home: Path) -> None:
        self.code = code
        self.home = home
        self.round_count = 0
        self.variables = {"PYTHONPATH": f"{code}{os.pathsep}{ROOT}", "PYTHONSAFEPATH": "1"}
        self._record = home / "record.json"
        self._effects = home / "effects"
        self._url = ""

    def install(self, node: LiveNode) -> None:
        node.program = [sys.executable, "-m", "tests.formats.crashed.node"]
        node.environment |= self.variables
        node.knows_gateway = (self.code / "cluster/gateway").is_dir()

    @contextmanager
    def worker(self, url: str) -> Iterator[None]:
        """Runs a worker for `shop.py`, and kills it when the block ends."""
        self._url = url
        command = [sys.executable, "-m", "taskq.cli", "worker", f"{shop.__name__}:app"]
        command += ["--name=released", f"--queue={shop.SHOP}", "--executor=thread"]
        # Tests must wait for the end of this worker's last lease.
        command += ["--lease=3s", "--heartbeat-interval=1s", "--log-level=warning"]
        with subprocess.Popen(command, env=self._environment()) as process:
            try:
                yield
            finally:
                process.kill()

    def play_round(self, *, is_last: bool = False) -> None:
        self.round_count += 1
        arguments = [self._record, self.round_count, *(["last"] if is_last else [])]
        self.run("tests.formats.crashed.rounds", *arguments)

    def run(self, module: str, *arguments: object) -> None:
        command = [sys.executable, "-m", module, *map(str, arguments)]
        subprocess.run(command, env=self._environment(), check=True)

    def _environment(self) -> dict[str, str]:
        of_app = {"SHOP_EFFECTS": str(self._effects), "SHOP_WILL_CRASH": "1"}
        return os.environ | self.variables | of_app | {"TASKQ_URL": self._url}

    def keep(self, stem: Path, folders: dict[str, Path]) -> dict[str, list[int]]:
        """Writes the archive of the folders, and its record. Returns the positions."""
        pack_archive(stem.with_suffix(".tar.gz"), folders)
        positions = {}
        for name, folder in folders.items():
            copy = shutil.copytree(folder, self.home / "copies" / name)
            found = content(copy, name, member=len(folders) > 1)
            positions[name] = [found.index, found.entries[-1][0]]
        record = json.loads(self._record.read_text("utf-8"))
        record["effects"] = self._effects.read_text("utf-8").splitlines()
        record["positions"] = positions
        stem.with_suffix(".json").write_text(_to_json(record), "utf-8")
        return positions


def _to_json(record: dict[str, Any]) -> str:
    """Writes each list on one line."""
    text = json.dumps(record, indent=1, sort_keys=True)
    return re.sub(r"\[[^]]*]", lambda found: json.dumps(json.loads(found[0])), text) + "\n"


def _stop_writing_state(node: LiveNode) -> None:
    time.sleep(WRITTEN_SECS)
    os.kill(node.pid, signal.SIGUSR1)


def crash_one(site: Site, stem: Path, clock_ahead_secs: int = 0) -> None:
    node = LiveNode(site.home, {"raft.node_id": "one"})
    node.environment["CLOCK_AHEAD_SECS"] = str(clock_ahead_secs)
    site.install(node)
    with node:
        bring_up(node)
        with site.worker(node.url):
            site.play_round()
            _stop_writing_state(node)
            site.play_round(is_last=True)
            node.kill()
    state_index, log_index = site.keep(stem, {"one": node.folder})["one"]
    assert 0 < state_index < log_index


def crash_members(site: Site, stem: Path) -> None:
    # A long timeout keeps one leader on a busy machine.
    with LiveCluster(site.home, settings={"raft.election_timeout_ms": 4_000}) as cluster:
        for node in cluster.nodes.values():
            site.install(node)
        cluster.start()
        asyncio.run(cluster.whole())
        leader = asyncio.run(cluster.leader())
        first, second = (name for name in cluster.nodes if name != leader)

        with site.worker(cluster.url):
            for name in (second, first, leader):
                site.play_round()
                _stop_writing_state(cluster.nodes[name])
            cluster.kill(first)
            site.play_round(is_last=True)
            cluster.kill(second)
            # Only the leader's log gets this task, so it is never acknowledged.
            with suppress(TaskqError):
                submit = SubmitTask(b"u" * 16, "unacknowledged")
                asyncio.run(cluster.ask(leader, submit, timeout_secs=1.0))
            cluster.kill(leader)

        positions = site.keep(stem, {name: node.folder for name, node in cluster.nodes.items()})
        state_indexes, log_indexes = zip(*positions.values(), strict=True)
        assert len(set(state_indexes)) == 3, positions
        assert len(set(log_indexes)) == 3, positions

        cluster.start()
        asyncio.run(cluster.whole())
        backup = site.home / "backup"
        site.run("taskq.cli", "backup", "create", backup)
    stem.with_suffix(".backup.gz").write_bytes(gzip.compress(backup.read_bytes()))


def freeze(code: Path, target: Path, level: int) -> None:
    """Writes all files to `target`, with the packages in `code`, whose highest level is `level`."""
    with tempfile.TemporaryDirectory() as scratch:
        crash_one(Site(code, Path(scratch, "one")), target / "crashed-one")
        crash_members(Site(code, Path(scratch, "members")), target / "crashed-members")
        if level == 1:
            crash_one(Site(code, Path(scratch, "ahead")), target / "crashed-ahead", CENTURY_SECS)


def main(version: str) -> None:
    target = Path(__file__).parents[1] / version
    if any(target.glob("crashed*")):
        sys.exit(f"{version} has its crashed folders, and they must stay as they are")
    release = RELEASES[version]
    with tempfile.TemporaryDirectory() as scratch:
        freeze(release.unpack(Path(scratch)), target, release.level)


if __name__ == "__main__":
    main(*sys.argv[1:])
