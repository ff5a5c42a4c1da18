"""A fault that leaves disks with less free space than the reserve, as another program might.

Unlike on a full disk, all writes succeed. If a member has room, it must lead and accept submits.
If none has, one member must still lead, and the lead must not circle.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from chaos.live.disk_faults import NEEDS, disk_of
from chaos.live.nemesis import ALL, FOLLOWER, LEADER, Nemesis, Scene
from cluster.config.groups import Persistence
from cluster.replication.disk_space import LOOK_SECS
from taskq import AsyncClient, RequestRefused
from taskq.commands import TransferLeadership

ROOM_BYTES = Persistence().disk_reserve_bytes * 3 // 4
# By then every node has looked at its free space, and has told the others.
NOTICED_SECS = 2 * LOOK_SECS
LASTS_SECS = (4.0, 7.0)
# The members notice one after the other, so a transfer may still be under way.
ELECTIONS_MAX = 1


@asynccontextmanager
async def below_reserve(scene: Scene, names: tuple[str, ...]) -> AsyncIterator[None]:
    """The disks have three quarters of the reserve left, until the block ends."""
    disks = [disk_of(scene, name) for name in names]
    leader = await scene.cluster.leader()
    for disk in disks:
        disk.leave_room(ROOM_BYTES)
    try:
        await asyncio.sleep(NOTICED_SECS)
        if leader not in names:
            await _offer_the_lead(scene, names[0])
        before = await scene.cluster.leader_status()
        yield
        after = await scene.cluster.leader_status()
    finally:
        for disk in disks:
            disk.heal()
    elections = after.term - before.term
    assert elections <= ELECTIONS_MAX, f"{elections} elections while {names} were below the reserve"
    assert after.commit_index > before.commit_index, "nothing was committed below the reserve"


async def _offer_the_lead(scene: Scene, name: str) -> None:
    """Asks for a transfer to a member without room. The cluster may refuse that, or undo it."""
    async with AsyncClient(scene.cluster.url) as client:
        with suppress(RequestRefused):
            await client.call(TransferLeadership(name))


BELOW_RESERVE = Nemesis(
    "disk below the reserve",
    below_reserve,
    (LEADER, FOLLOWER, ALL),
    NEEDS,
    LASTS_SECS,
    must_serve=True,
)

RESERVE_FAULTS = (BELOW_RESERVE,)
