"""Runs attacks against test clusters, and measures the resources that the nodes use."""

import asyncio
import json
import sys
import time
import traceback
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import astuple
from pathlib import Path
from typing import Any

from chaos.attack.bystander import Bystander
from chaos.attack.memory import Peaks
from chaos.attack.namespace import in_namespace
from chaos.attack.rows import FORMS, PROTECTED, ROWS, Row
from chaos.attack.scene import Amount, Scene
from chaos.attack.stranger import Closed
from chaos.attack.tries import Tries
from chaos.stamp import stamp

# How often descriptors are looked at. Seconds.
LOOK_SECS = 0.05
# The longest until a node is again as it was: descriptors are closed by sweeps. Seconds.
AGAIN_SECS = 10.0
# Descriptors that come and go with links and files of LevelDB.
FILES_MORE = 12


class Watch:
    """What nodes and gateways hold at most, from `begin` on: memory and descriptors."""

    def __init__(self, scene: Scene) -> None:
        self._scene = scene
        self.begin()

    def begin(self) -> None:
        """From now on."""
        self.nodes = Peaks(self._scene.node_pids)
        self.gateways = Peaks(self._scene.gateway_pids)
        self._files = self._scene.lasting_files()
        self.files_most = max(self._scene.files())

    def look(self) -> None:
        """Takes in how things are."""
        self.files_most = max(self.files_most, *self._scene.files())

    async def go_on(self) -> None:
        """Looks until it is cancelled."""
        while True:
            self.look()
            await asyncio.sleep(LOOK_SECS)

    async def back(self) -> bool:
        """Whether the descriptors are as they were, soon."""
        ends = time.monotonic() + AGAIN_SECS
        while time.monotonic() < ends:
            pairs = zip(self._scene.lasting_files(), self._files, strict=True)
            if all(now <= before + FILES_MORE for now, before in pairs):
                return True
            await asyncio.sleep(LOOK_SECS)
        return False


async def run(home: Path, rows: Sequence[Row], amount: Amount, *, beside: bool) -> dict[str, Any]:
    """A line for the results. `beside`: the clusters are attacked at the same time, and rows that
    allow it are done together."""

    async def one(form: str) -> list[dict[str, Any]]:
        chosen = [row for row in rows if row.form == form]
        if not chosen:
            return []
        if form == PROTECTED:
            return await _attack_in_namespace(home / form, chosen, amount)
        return await _attack(home / form, chosen, amount, beside=beside)

    started = time.monotonic()
    if beside:
        parts = await asyncio.gather(*map(one, FORMS))
    else:
        parts = [await one(form) for form in FORMS]
    return {
        **stamp(),
        "noise_secs": amount.noise_secs,
        "crowd": amount.crowd,
        "wall_secs": round(time.monotonic() - started, 1),
        "rows": [row for part in parts for row in part],
    }


async def _attack(
    home: Path, rows: Sequence[Row], amount: Amount, *, beside: bool
) -> list[dict[str, Any]]:
    """Starts the cluster of rows that have the same form, and returns a result for each."""
    told: list[dict[str, Any]] = []
    async with _under_way(home, amount, rows[0].form) as attack:
        for group in _groups(rows, beside=beside):
            told += await attack.rows(group)
    return told


async def _attack_in_namespace(
    home: Path, rows: Sequence[Row], amount: Amount
) -> list[dict[str, Any]]:
    """Runs `_attack` in a process that has a network namespace of its own."""
    arguments = json.dumps([str(home), [row.name for row in rows], astuple(amount)])
    process = await asyncio.create_subprocess_exec(
        *in_namespace(sys.executable, "-m", __name__, arguments),
        stdout=asyncio.subprocess.PIPE,
        cwd=Path(__file__).parents[2],
    )
    output, _ = await process.communicate()
    assert process.returncode == 0, "the attack in a network namespace failed"
    told: list[dict[str, Any]] = json.loads(output)
    return told


def _main(arguments: str) -> None:
    """The process of `_attack_in_namespace`."""
    home, names, amount = json.loads(arguments)
    rows = [row for row in ROWS if row.name in names]
    json.dump(asyncio.run(_attack(Path(home), rows, Amount(*amount), beside=False)), sys.stdout)


def _groups(rows: Sequence[Row], *, beside: bool) -> list[list[Row]]:
    if not beside:
        return [[row] for row in rows]
    together = [row for row in rows if row.beside]
    return [[row] for row in rows if not row.beside] + ([together] if together else [])


class Attack:
    """A cluster with its bystander."""

    def __init__(self, scene: Scene, bystander: Bystander) -> None:
        self._scene = scene
        self._bystander = bystander
        self._watch = Watch(scene)
        self._complaints = 0

    async def rows(self, rows: Sequence[Row]) -> list[dict[str, Any]]:
        """Does them at the same time; a line for each, with what they cost together."""
        self._watch.begin()
        self._bystander.begin()
        began = time.monotonic()
        looking = asyncio.create_task(self._watch.go_on())
        try:
            tries = await asyncio.gather(*(self._tried(row) for row in rows))
        finally:
            looking.cancel()
        secs = time.monotonic() - began
        node_mib, gateway_mib = self._watch.nodes.grown_mib(), self._watch.gateways.grown_mib()
        caps = (
            ("node", node_mib, max(row.memory_mib for row in rows)),
            ("gateway", gateway_mib, max(row.gateway_mib for row in rows)),
        )
        wrong = [
            f"a {who} grew by {mib:.0f} MiB of {cap} allowed" for who, mib, cap in caps if mib > cap
        ]
        wrong += await self._wrong()
        return [
            {
                "name": row.name,
                "what": row.what,
                "attempts": one.attempts,
                "refused": one.refused,
                "let_in": len(one.breaches),
                "breaches": one.breaches[:5],
                "whys": dict(one.whys.most_common(8)),
                "secs": round(secs, 1),
                "grown_mib": round(node_mib, 1),
                "gateway_mib": round(gateway_mib, 1) if self._scene.has_gateways else None,
                "files_most": self._watch.files_most,
                "served": self._bystander.served,
                "worst_secs": round(self._bystander.worst_secs, 2),
                "wrong": wrong,
            }
            for row, one in zip(rows, tries, strict=True)
        ]

    async def _tried(self, row: Row) -> Tries:
        tries = Tries()
        try:
            await row.attack(self._scene, tries)
        except Exception as error:  # noqa: BLE001  # the other rows are of interest all the same
            tries.admit(f"the attack failed: {error!r} {traceback.format_exc()[-1_500:]}")
        if not tries.attempts:
            tries.admit("nothing was tried")
        return tries

    async def _wrong(self) -> list[str]:
        """What is not as it should be after an attack."""
        found = [f"the bystander: {one}" for one in self._bystander.failures[:3]]
        if (gateways := self._scene.gateways()) != self._scene.gateway_pids:
            found.append("a gateway has ended")
            self._scene.gateway_pids[:] = gateways
        if not await self._watch.back():
            found.append(f"descriptors stay open: {self._scene.lasting_files()}")
        dead = [name for name, node in self._scene.cluster.nodes.items() if not node.running]
        found += [f"{name} has ended" for name in dead]
        complaints = self._scene.complaints()
        found += complaints[self._complaints :][:3]
        self._complaints = len(complaints)
        if not dead:
            try:
                await self._scene.ready(AGAIN_SECS)
            except (AssertionError, Closed) as error:
                found.append(f"not ready: {error}")
        if not await self._bystander.is_served(AGAIN_SECS):
            found.append("the bystander is not served")
        return found


@asynccontextmanager
async def _under_way(home: Path, amount: Amount, form: str) -> AsyncIterator[Attack]:
    scene = FORMS[form](home, amount)
    with scene.cluster:
        scene.cluster.start()
        await scene.serving()
        async with Bystander(scene) as bystander:
            assert await bystander.is_served(AGAIN_SECS), bystander.failures
            yield Attack(scene, bystander)


if __name__ == "__main__":
    _main(sys.argv[1])
