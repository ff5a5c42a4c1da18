"""At the feature level of a release, today's machine does what the release does: same replies, and
same writes in the same order. Otherwise nodes of the two versions would diverge in one cluster.

For more logs, or other ones: RELEASED_SEEDS=100:400.
"""

import os
import subprocess
import sys

import msgpack
import pytest

from chaos.live.released import RELEASES, ROOT, NoHistory
from taskq.machine.machine import HANDLERS
from taskq.machine.records.entry import decode_entry
from taskq.registry import LATER
from tests.formats.observed import NotingView, Observed
from tests.unit.machine.held_back import HeldBack

pytestmark = pytest.mark.timeout(600)

SEEDS = range(*map(int, os.environ.get("RELEASED_SEEDS", "0:20").split(":")))
ENTRY_COUNT = 700


def logs_of(version, seeds, home):
    """For each seed, the entries of its log with what that release did."""
    try:
        packages = RELEASES[version].unpack(home / "packages")
    except NoHistory as error:
        pytest.skip(str(error))
    arguments = map(str, (home / "logs", ENTRY_COUNT, *seeds))
    subprocess.run(
        [sys.executable, "-P", "-m", "tests.formats.random_log", *arguments],
        env={"PYTHONPATH": f"{packages}{os.pathsep}{ROOT}"},
        check=True,
    )
    with (home / "logs").open("rb") as file:
        return dict(zip(seeds, msgpack.Unpacker(file), strict=True))


@pytest.fixture(
    scope="module",
    params=[pytest.param(version, marks=pytest.mark.slow) for version in list(RELEASES)[1:]],
)
def logs(request, tmp_path_factory):
    return logs_of(request.param, SEEDS, tmp_path_factory.mktemp("released"))


def known(today, released):
    """`today` without the fields that answers have got since."""
    if isinstance(today, dict) and isinstance(released, dict):
        return {name: known(today.get(name), value) for name, value in released.items()}
    if isinstance(today, list) and isinstance(released, list) and len(today) == len(released):
        return list(map(known, today, released, strict=False))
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
    replay(logs[seed], restart_every=3 + seed % 20)


def test_a_few_logs_of_the_newest_release(tmp_path):
    """The part of the test above for which `make test` has time."""
    for log in logs_of(list(RELEASES)[-1], range(2, 4), tmp_path).values():
        replay(log, restart_every=100)


@pytest.mark.parametrize("seed", SEEDS[:1])
def test_nodes_that_hold_writes_back_reach_the_same_state(logs, seed):
    plain, nodes = Observed(), HeldBack()
    for entry, _ in logs[seed]:
        plain.apply(entry)
        nodes.follow(entry, plain.replies, plain.view.values)


def test_the_logs_use_every_command_of_the_release(logs):
    entries = [entry for log in logs.values() for entry, _ in log]
    level = max(entry[0] for entry in entries)
    used = {type(command) for entry in entries for command in decode_entry(entry)[2]}
    assert used == {shape for shape in HANDLERS if LATER.get(shape, 1) <= level}


def test_one_changed_byte_in_any_kind_of_record_is_noticed(logs, monkeypatch):
    """Changes the last byte of the noted records of one family after the other.

    The stored record stays intact, because another command of the same entry may read it.
    """
    put = NotingView.put
    for family, log in shortest_logs_that_write(logs).items():

        def put_changed(view, key, value, family=family):
            put(view, key, value)
            if key.startswith(family) and value:
                view.writes[-1] = ("put", key, value[:-1] + bytes([value[-1] ^ 1]))

        monkeypatch.setattr(NotingView, "put", put_changed)
        with pytest.raises(AssertionError, match="writes of entry"):
            replay(log, restart_every=len(log))


def shortest_logs_that_write(logs):
    """For each family of records, the shortest beginning of a log that stores a value in it."""
    shortest = {}
    for log in logs.values():
        for length, (_, released) in enumerate(log, start=1):
            for action, key, *value in released["writes"]:
                family = key[:1]
                is_shorter = family not in shortest or length < len(shortest[family])
                if action == "put" and any(value) and is_shorter:
                    shortest[family] = log[:length]
    assert len(shortest) > 30
    return shortest


def test_another_outcome_is_noticed(logs, monkeypatch):
    """The rules of later levels apply too early."""
    monkeypatch.setattr("taskq.machine.live.state.State.runs", lambda state, level: True)
    with pytest.raises(AssertionError, match="of entry"):
        replay(logs[SEEDS[0]], restart_every=10)
