"""Deliberately broken builds that mishandle old disks, disks below the reserve or read errors."""

import asyncio
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from chaos.sim.broken import _put, build
from chaos.sim.plan import Fault
from cluster.replication.folder.rereader import Rereader
from cluster.replication.keeper import Keeper
from cluster.replication.members.roster import Roster
from cluster.replication.raft.elections import Elections
from cluster.replication.raft.fitness import Fitness, Ranking
from cluster.server.waiting.parked_claims import ParkedClaims
from cluster.storage.errors import DataDamaged, StorageFailed
from cluster.storage.log import entry_files
from cluster.storage.state.volumes import records

LEADER = 0


def _running_process() -> Any:
    loop: Any = asyncio.get_running_loop()
    return loop.process


# --- old disks (A10) ------------------------------------------------------------------------------


@build("an older disk that counts", "A10", nodes=3, shows="P1", forgetful_majority=1)
def _older_disk_counts(stack: ExitStack) -> None:
    _put(stack, Roster, "is_on_other_disk", lambda self, node_id: False)


@build("an older disk that stays in use", "A10", nodes=3, shows="not alike", forgetful_majority=1)
def _older_disk_stays(stack: ExitStack) -> None:
    _put(stack, Keeper, "replace_older_disk", lambda self: None)


# --- disks below the reserve (A7, L6) -------------------------------------------------------------


def _low_disks(seed: int) -> list[Fault]:
    """Returns faults that fill the leader's disk, and later all disks. Then the leader crashes."""
    return [
        Fault(6.0, "low disk", LEADER, 2.0, seed),
        Fault(18.0, "low disk all", LEADER, 18.0, seed),
        Fault(40.0, "kill", LEADER, 0.05, 0),
    ]


@build("a full leader that keeps the lead", "A7", nodes=3, plan=_low_disks, shows="were refused")
def _full_leader_stays(stack: ExitStack) -> None:
    _put(stack, Ranking, "own", lambda self, now: Fitness.HEALTHY)


@build("a hand-over to a member that is as full", "A7", nodes=3, plan=_low_disks, shows="circles")
def _peers_seem_healthy(stack: ExitStack) -> None:
    _put(stack, Ranking, "of_peer", lambda *_: Fitness.HEALTHY)


@build("a full member that never leads", "A7", nodes=3, plan=_low_disks, shows="nobody has led")
def _full_member_abstains(stack: ExitStack) -> None:
    may_campaign = Elections._may_campaign

    def only_with_room(self: Elections) -> bool:
        return may_campaign(self) and not _running_process().disk.is_below_reserve

    _put(stack, Elections, "_may_campaign", only_with_room)


@build("a full leader that refuses claims", "L6", nodes=3, plan=_low_disks, shows="do not drain")
def _claims_grow(stack: ExitStack) -> None:
    claim = ParkedClaims.claim

    def only_with_room(self: ParkedClaims, session: Any, tag: Any) -> None:
        refusal = _running_process().replica.growth_refused()
        if refusal is None:
            claim(self, session, tag)
        else:
            session.deliver(tag, refusal)

    _put(stack, ParkedClaims, "claim", only_with_room)


# --- read errors (L3) -----------------------------------------------------------------------------


def _read_errors(seed: int) -> list[Fault]:
    """Returns read errors with calm between them. Each fault's number selects its details."""
    moments = (8.0, 24.0, 40.0)
    return [
        Fault(at, "read errors", LEADER, 3.0, len(moments) * seed + place)
        for place, at in enumerate(moments)
    ]


@build("a read error that counts as damage", "L3", nodes=3, plan=_read_errors, shows="intact")
def _verdict_at_once(stack: ExitStack) -> None:
    def damage(path: Path, error: OSError, read_again: object) -> DataDamaged:
        return DataDamaged(path, str(error))

    _put(stack, entry_files, "bad_read", damage)
    _put(stack, records, "bad_read", damage)


@build("a start that ends at a read error", "L3", nodes=3, plan=_read_errors, shows="ended")
def _start_gives_up(stack: ExitStack) -> None:
    _put(stack, StorageFailed, "may_pass", False)


@build("a failed read that is not repeated", "L3", nodes=3, plan=_read_errors, shows="not resumed")
def _no_second_read(stack: ExitStack) -> None:
    async def has_passed(self: Rereader) -> bool:
        return False

    _put(stack, Rereader, "has_passed", has_passed)
