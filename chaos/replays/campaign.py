"""Chooses where to crash or cancel a program, and yields each execution with its violations."""

import random
from collections.abc import Iterable, Iterator
from typing import Any

from chaos.replays.play import ROUND_COUNT, Play, Saved
from chaos.replays.programs import generate

Judged = tuple[Play, dict[str, Any]]


def play_all(seed: int, tier: str, kill_count: int) -> Iterator[Judged]:
    """Plays a program in each mode. Its worker crashes at up to `kill_count` points."""
    program, chance = generate(seed, tier), random.Random(seed)
    plain = Play(program, "plain")
    yield plain, plain.faults()
    points = range(1, max(plain.evidence.point_count, 1) + 1)
    kills = chance.sample(points, min(kill_count, len(points)))
    others = [Play(program, "replay"), Play(program, "cancel", chance.choice(points))]
    for play in others + [Play(program, "kill", point) for point in kills]:
        yield play, play.faults()


def begin_all(seed: int, tier: str) -> list[Saved]:
    """Plays a program until its first wait, and until its last one. Leaves out the plays that have
    gone wrong by then."""
    begun = [Play(generate(seed, tier), "plain").begin(count) for count in (1, ROUND_COUNT)]
    return [saved for saved in begun if not saved.evidence.faults()]


def finish_all(seed: int, tier: str, begun: Iterable[Saved]) -> Iterator[Judged]:
    """Finishes the plays of `begin_all`."""
    for saved in begun:
        play = Play(generate(seed, tier), "plain")
        yield play, play.faults(saved)
