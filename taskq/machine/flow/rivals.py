"""Weights also count among lanes that wait for a full limit while other lanes run without it.

Such lanes fall behind the others, and each start lifts their sums (`shares.py`). By those sums
alone they would take equal turns. So they are *rivals* with a second sum, `Share.turn`, which is
not lifted: when it is the turn of a rival, the one with the lowest second sum starts instead.

A lane is a rival from a start for which it was held back, for as long as it has ready tasks, all of
its tasks have these limits, and it is held back at each start. This came with feature level 3.
"""

from __future__ import annotations

from typing import Final

from taskq.machine.flow.line import Band, Line
from taskq.machine.flow.memory import Flow
from taskq.machine.flow.reservations import sample
from taskq.machine.flow.shares import START_UNITS, Share
from taskq.machine.live.state import State

# The number of rivals that a start examines. The selection changes with each start.
_SEEN_COUNT: Final = 16


def by_weight(state: State, first: Line) -> Line:
    """The line that starts when it is the turn of `first`, whose lane is a rival."""
    band, own = first.band, first.share
    if first.kind.name.is_privileged or own.worked > band.clock.served:
        return first
    best, unable = first, []
    for lane in _sample(state, band, own.rival_at):
        share = band.shares[lane]
        if share.turn >= best.share.turn:
            continue
        line = _startable(state, band, lane)
        if line is None:
            unable.append(share)
        elif share.turn < best.share.turn and _is_due(band, share):
            best = line
    for share in unable:  # a lane earns nothing while it cannot be served
        share.turn = max(share.turn, best.share.turn)
        _save(state, share)
    if best is not first:
        band.clock.catch_up(own)  # it has had its turn, and must not hold up new lanes
        _save(state, own)
        first.lane.rerank()
    return best


def note_start(state: State, line: Line) -> None:
    """A task of a line with a lane starts. Its lane is charged, but not lifted yet."""
    band, share, limits = line.band, line.share, line.name.limits
    if share.rival_at:
        if share.rival_at != limits or not _is_due(band, share):
            band.drop_rival(line.name.lane)
    elif line.ready and share.worked + START_UNITS < band.clock.served and _has_only(line, limits):
        turns = [band.shares[lane].turn for lane in _sample(state, band, limits)]
        share.turn, share.rival_at = min(turns, default=0), limits
        band.add_rival(line.name.lane)


def _has_only(line: Line, limits: str) -> bool:
    return all(one.name.limits == limits for one in line.lane.lines)


def _is_due(band: Band, share: Share) -> bool:
    """Whether a lane is not ahead of the others, but for a start in this very moment."""
    return share.worked <= band.clock.served + START_UNITS


def _sample(state: State, band: Band, limits: str) -> list[str]:
    return sample(band.rivals.get(limits, []), _SEEN_COUNT, state.token)


def _startable(state: State, band: Band, name: str) -> Line | None:
    """The first line of a rival that may start, if its limits have room. Charges its lane."""
    lane, share = state.memory(Flow).lanes[name][band.queue], band.shares[name]
    time = band.clock.time(state.elapsed)
    if share.running and share.charged < time:
        share.charge(time, lane.weight)
        _save(state, share)
        lane.rerank()
    best: Line | None = None
    for line in lane.lines:
        is_open = line.free > 0 and line.kind.barrier.is_open
        is_rival = line.band is band and line.name.limits == share.rival_at
        if is_open and is_rival and (best is None or line.rank < best.rank):
            best = line
    return best


def _save(state: State, share: Share) -> None:
    state.memory(Flow).records.changed[share.key] = share.encode
