"""Generates random logs that use every feature of a version, and records their effects.

    python -m tests.formats.random_log ENTRIES SEED... > FILE

Run it with the packages of a release on the path. Each log ends at the highest feature level of
that release. FILE gets one msgpack byte string for each seed: a packed array of the entries, with
what `Node.apply` returned for them.

The commands come from `random_commands/`. `tests/unit/machine/test_random_log.py` fails if a
command, a field, a task option or a setting is missing there.
"""

import gc
import sys
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import msgpack

from taskq import commands
from taskq.levels import LEVEL_MAX
from taskq.machine.schedules.planner import Planner
from tests.formats.random_commands import crowds, flow, maps, schedules, tasks
from tests.formats.random_commands.scene import LIMITS, WORKERS, Scene


class Source(NamedTuple):
    """A function that makes one kind of random command."""

    make: Callable
    # The lowest feature level at which it is used.
    level: int
    # Each log picks one of these as its relative frequency, so that logs differ in character.
    weights: tuple[int, ...]


SOURCES = [
    Source(tasks.submit, 1, (6, 12)),
    Source(tasks.claim, 1, (8, 14)),
    Source(tasks.end_run, 1, (8, 16)),
    Source(tasks.operate, 1, (1, 4)),
    Source(tasks.manage_worker, 1, (1,)),
    Source(tasks.repeat, 1, (1,)),
    Source(flow.control, 2, (1, 3)),
    Source(schedules.manage, 2, (0, 1, 4)),
    Source(maps.change, 2, (0, 1, 6)),
]
if LEVEL_MAX >= 3:
    from tests.formats.random_commands import output, workflows

    SOURCES += [
        Source(workflows.store_steps, 3, (2, 14)),
        Source(workflows.send_signal, 3, (2, 8)),
        Source(workflows.act, 3, (2,)),
        Source(output.write, 3, (1, 5)),
    ]
if LEVEL_MAX >= 4:
    from tests.formats.random_commands import catalogue, mailbox

    SOURCES += [
        Source(flow.set_caps, 4, (0, 1)),
        Source(flow.return_tasks, 4, (1, 3)),
        Source(workflows.store_notices, 4, (2, 8)),
        Source(output.write_values, 4, (1, 4)),
        Source(mailbox.deliver, 4, (1, 8)),
        Source(mailbox.read, 4, (1, 8)),
        Source(catalogue.publish, 4, (0, 1, 3)),
    ]
if LEVEL_MAX >= 5:
    from tests.formats.random_commands import undos

    SOURCES += [Source(undos.store, 5, (1, 8)), Source(tasks.claim_by_id, 5, (1, 6))]
# Tasks that get rows if they join a backlog.
PLAIN_SUBMITS = Source(tasks.submit_plain, 1, (8,))


def make_log(seed, entry_count, extra_sources=()):
    """Applies at least `entry_count` random entries to a new machine, and returns their `Scene`."""
    scene = Scene(seed)
    weights = {source: scene.pick(*source.weights) for source in (*SOURCES, *extra_sources)}
    scene.apply(tasks.configure(scene), *(tasks.register(scene, worker) for worker in WORKERS))

    # Some logs begin at lower levels, whose records stay in the state after the upgrade.
    _play(scene, weights, scene.pick(0, 0, 20))
    if LEVEL_MAX > 2 and scene.chance(0.4):
        _raise_level(scene, LEVEL_MAX - 1)
        _play(scene, weights, entry_count // 4)
    _raise_level(scene, LEVEL_MAX)
    _play(scene, weights, entry_count - len(scene.entries))

    if seed % 10 == 0:
        crowds.crowd_maps(scene)
    if seed % 10 == 1 and LEVEL_MAX >= 3:
        crowds.crowd_steps(scene)
    if seed % 10 == 2 and LEVEL_MAX >= 6:
        crowds.crowd_ready_tasks(scene)
        _play(scene, {**weights, PLAIN_SUBMITS: 8}, entry_count // 4)
    return scene


def _raise_level(scene, level):
    scene.level = level
    limits = [flow.put_limit(scene, name) for name in LIMITS]
    scene.apply(commands.RaiseLevel(level), tasks.configure(scene), *limits)


def _play(scene, weights, entry_count):
    """Applies that many entries of clients and of the leader."""
    usable = {source: weight for source, weight in weights.items() if source.level <= scene.level}
    planner = Planner()
    end = len(scene.entries) + entry_count
    while len(scene.entries) < end:
        command_count = scene.pick(1, 1, 1, 2, 3, 8)
        sources = scene.random.choices(list(usable), usable.values(), k=command_count)
        scene.apply(*(source.make(scene) for source in sources))
        _pass_time(scene)
        _propose_due_work(scene, planner)


def _pass_time(scene):
    if scene.chance(0.01):
        scene.elapsed_ms += 4_000
    else:
        scene.elapsed_ms += scene.pick(0, 0, 1, 7, 40, 150)
    # At feature level 1, wall time cannot go back.
    if scene.level >= 2 and scene.chance(0.004):
        scene.wall_offset_ms += scene.pick(-90_000, -500, 3_000, 90_000)


def _propose_due_work(scene, planner):
    """Does what the leader's monitors do, but sometimes late."""
    due_elapsed_ms, due_wall_ms = scene.machine.next_due()
    is_due = due_elapsed_ms <= scene.elapsed_ms or due_wall_ms <= scene.wall_ms
    if is_due and scene.chance(0.8):
        scene.apply(commands.Advance(scene.pick(1, 3, 1_000, 1_000)))
    if scene.level >= 2 and scene.chance(0.5):
        fire = planner.plan(scene.machine.state, scene.wall_ms)
        if fire:
            scene.apply(fire)
    if scene.chance(0.05):
        scene.apply(commands.Retain(scene.pick(2, 1_000)))


def main(entry_count, *seeds):
    assert Path(commands.__file__).parents[1] != Path(__file__).parents[2], "run it on a release"
    gc.set_threshold(100_000)  # The recorded effects have no cycles, and take long to scan.
    for seed in seeds:
        log = make_log(int(seed), int(entry_count)).entries
        msgpack.pack(msgpack.packb(log), sys.stdout.buffer)


if __name__ == "__main__":
    main(*sys.argv[1:])
