"""At the feature level of a release, today's machine does what the release does: same replies, and
same writes in the same order. Otherwise nodes of the two versions would diverge in one cluster.

For more logs, or other ones: RELEASED_SEEDS=100:400.
"""

import os
import subprocess
import sys
from collections import Counter

import msgpack
import pytest

from chaos.live.released import RELEASES, ROOT, NoHistory
from taskq.machine.machine import HANDLERS
from taskq.machine.records.entry import decode_entry
from taskq.registry import LATER
from tests.formats.observed import Observed
from tests.unit.machine.held_back import HeldBack

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

SEEDS = range(*map(int, os.environ.get("RELEASED_SEEDS", "0:20").split(":")))
ENTRY_COUNT = 700


@pytest.fixture(scope="module", params=list(RELEASES)[1:])
def logs(request, tmp_path_factory):
    """Seed -> (the entries with what the release did, what occurred)."""
    home = tmp_path_factory.mktemp("released")
    try:
        packages = RELEASES[request.param].unpack(home / "packages")
    except NoHistory as error:
        pytest.skip(str(error))
    arguments = map(str, (home / "logs", ENTRY_COUNT, *SEEDS))
    subprocess.run(
        [sys.executable, "-P", "-m", "tests.formats.random_log", *arguments],
        env={"PYTHONPATH": f"{packages}{os.pathsep}{ROOT}"},
        check=True,
    )
    with (home / "logs").open("rb") as file:
        return dict(zip(SEEDS, msgpack.Unpacker(file), strict=True))


def known(today, released):
    """`today` without the fields that answers have got since."""
    if isinstance(today, dict) and isinstance(released, dict):
        return {name: known(today.get(name), value) for name, value in released.items()}
    if isinstance(today, list) and isinstance(released, list) and len(today) == len(released):
        return list(map(known, today, released))
    return today


def replay(steps, restart_every):
    steady, restarted = Observed(), Observed()
    for index, (entry, released) in enumerate(steps):
        if index % restart_every == 0:
            restarted.restart()
        for name, node in (("running", steady), ("restarted", restarted)):
            today = node.apply(entry)
            for part, wanted in released.items():
                assert today[part] == wanted or known(today[part], wanted) == wanted, (
                    f"{part} of entry {index}, {name} machine: {decode_entry(entry)!r:.3000}\n"
                    f"today: {today[part]!r:.3000}\nreleased: {wanted!r:.3000}"
                )


@pytest.mark.parametrize("seed", SEEDS)
def test_same_replies_and_writes(logs, seed):
    replay(logs[seed][0], restart_every=3 + seed % 20)


@pytest.mark.parametrize("seed", SEEDS[:1])
def test_nodes_that_hold_writes_back_reach_the_same_state(logs, seed):
    plain, nodes = Observed(), HeldBack()
    for entry, _ in logs[seed][0]:
        plain.apply(entry)
        nodes.follow(entry, plain.replies, plain.view.values)


def test_the_logs_use_every_command_and_reach_the_limits(logs):
    seen = sum((Counter(seen) for _, seen in logs.values()), Counter())
    level = max(entry[0] for entry, _ in logs[SEEDS[0]][0])
    wanted = {shape.__name__ for shape in HANDLERS if LATER.get(shape, 1) <= level}
    wanted |= {"Enqueue joined", "Enqueue ALREADY_EXISTS", "Enqueue QUEUE_FULL"}
    wanted |= {"Enqueue NOT_FOUND", "RedriveDead ALREADY_EXISTS", "SetKey QUEUE_FULL"}
    assert wanted - set(seen) == set()


def test_another_outcome_is_noticed(logs, monkeypatch):
    """The rules of later levels apply too early."""
    monkeypatch.setattr("taskq.machine.live.state.State.runs", lambda state, level: True)
    with pytest.raises(AssertionError, match="of entry"):
        replay(logs[SEEDS[0]][0], restart_every=10)
