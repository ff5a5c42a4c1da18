"""Async workflows that a release has begun finish on the present code; see `chaos/replays`."""

import json
import subprocess
import sys

import pytest

from chaos.live.released import RELEASES, ROOT, NoHistory
from chaos.replays.play import ROUND_COUNT, Play, Saved
from chaos.replays.programs import Node, generate

pytestmark = pytest.mark.slow

# Workflows came with 0.3.0.
VERSIONS = [version for version, release in RELEASES.items() if release.level >= 3]
BEGIN = f"""
import json, logging, sys
from chaos.replays.play import Play
from chaos.replays.programs import Node

logging.disable()
programs = eval(sys.stdin.read())
json.dump([Play(one, "plain").begin({ROUND_COUNT}).to_json() for one in programs], sys.stdout)
"""


def begun_by(version, programs, folder):
    """Plays each program on a release, up to its last wake."""
    try:
        packages = RELEASES[version].unpack(folder / "release")
    except NoHistory as error:
        pytest.skip(str(error))
    output = subprocess.check_output(
        [sys.executable, "-P", "-c", BEGIN],
        input=repr(programs).encode(),
        env={"PYTHONPATH": f"{packages}:{ROOT}"},
    )
    return [Saved.from_json(one) for one in json.loads(output)]


@pytest.mark.parametrize("version", VERSIONS)
def test_no_finished_step_runs_again(version, tmp_path):
    """A release has stored no order of its timers, so that may differ."""
    programs = [generate(seed, "timers") for seed in range(8)]
    for program, saved in zip(programs, begun_by(version, programs, tmp_path), strict=True):
        saved.evidence.binding.clear()
        assert Play(program, "plain").faults(saved) == {}


def leaf(kind, name, length=1):
    return Node(kind, name, length, [])


def test_the_timeouts_that_0_4_has_noted_are_repeated(tmp_path):
    def hang(name):
        return leaf("step", name, 100_000)

    book = Node("seq", "book", 0, [leaf("sleep", "a"), leaf("step", "b"), leaf("sleep", "c")])
    inner = Node("wait_for", "inner", 25, [hang("first")])
    programs = [
        Node("scope", "limit", 25, [hang("ask")]),
        Node("timeout", "limit", 500, [hang("ask"), book]),
        Node("wait_for", "total", 500, [inner, hang("second")]),
        Node("wait_for", "total", 500, [inner, leaf("sleep", "backoff", 100_000)]),
    ]
    for program, saved in zip(programs, begun_by("0.4.0", programs, tmp_path), strict=True):
        assert Play(program, "plain").faults(saved) == {}
