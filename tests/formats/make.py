"""Creates the compatibility fixtures of a release with real nodes: `python -m tests.formats.make`.

It writes these files to `tests/formats/<version>/`:

- `one.tar.gz`: the data folder of a single node.
- `members.tar.gz`: the data folders of three members.
- `expected.json`: the contents of those folders.
- `wire.json`: samples of network messages.
- `crashed-*`: folders of killed nodes with half-done work, and a backup (see `crashed/make.py`).

Run it when a version is released. The files are permanent, because all later versions must read
them. `--again` recreates them, until the version is listed in `chaos/live/released.py`. Development
versions have no fixtures.
"""

import asyncio
import json
import sys
import tempfile
from pathlib import Path
from typing import Any

from packaging.version import Version

from chaos.live.cluster import LiveCluster
from chaos.live.node import LiveNode
from chaos.live.released import RELEASES, ROOT
from cluster.replication.links.build import OWN_BUILD
from taskq import Client
from taskq.levels import LEVEL_MAX
from tests.formats.archives import pack_archive
from tests.formats.content import content
from tests.formats.crashed.make import freeze as freeze_crashed
from tests.formats.wire import wire
from tests.formats.work import do

HERE = Path(__file__).parent


def make(target: Path, *, again: bool = False) -> None:
    """Writes all files. Raises FileExistsError where that version was made before, and
    ValueError for a version that is released already or still in development."""
    if target.name in RELEASES:
        raise ValueError(
            f"{target.name} is released: its files must stay as that version wrote them"
        )
    if Version(target.name).is_devrelease:
        raise ValueError(f"{target.name} is in development: set the version of the release first")
    target.mkdir(exist_ok=again)
    with tempfile.TemporaryDirectory() as scratch:
        home = Path(scratch)
        expected = {**_one(home / "one"), **asyncio.run(_members(home / "members"))}
        pack_archive(target / "one.tar.gz", {"one": home / "one" / "data"})
        names = ("n1", "n2", "n3")
        folders = {name: home / "members" / name / "data" for name in names}
        pack_archive(target / "members.tar.gz", folders)
    _write(target / "expected.json", expected)
    _write(target / "wire.json", wire())
    freeze_crashed(ROOT, target, LEVEL_MAX)


def _one(home: Path) -> dict[str, Any]:
    node = LiveNode(home, {"raft.node_id": "one"})
    with node:
        node.spawn()
        asyncio.run(node.serving())
        with Client(node.url) as client:
            do(client)
        node.terminate()
    found = content(node.folder, "one", member=False)
    return {"one": found.sums(), "one tasks": found.tasks()}


async def _members(home: Path) -> dict[str, Any]:
    with LiveCluster(home) as cluster:
        cluster.start()
        await cluster.whole()
        await asyncio.to_thread(_work, cluster.url)
        await cluster.same_index(still_secs=2.0)
        for node in cluster.nodes.values():
            node.ask_to_stop()
        for node in cluster.nodes.values():
            node.wait(20.0)
        folders = {name: node.folder for name, node in cluster.nodes.items()}
    found = {name: content(folder, name, member=True) for name, folder in folders.items()}
    tasks = [member.tasks() for member in found.values()]
    assert tasks[0] == tasks[1] == tasks[2], "the states differ"
    return {"members tasks": tasks[0], **{name: member.sums() for name, member in found.items()}}


def _work(url: str) -> None:
    with Client(url) as client:
        do(client)


def _write(target: Path, document: dict[str, Any]) -> None:
    target.write_text(json.dumps(document, indent=1, sort_keys=True) + "\n", "utf-8")


if __name__ == "__main__":
    make(HERE / OWN_BUILD.version, again="--again" in sys.argv)
    sys.stdout.write(f"{HERE / OWN_BUILD.version}\n")
