"""At the feature level of a release, today's machine does what the release does: same replies, and
same writes in the same order. Otherwise a stored log would get other effects, and nodes of two
versions would diverge in one cluster.

Random logs cover the ordinary rules. Directed logs cover the old rule behind each switch.

For more random logs, or other ones: RELEASED_SEEDS=100:400.
"""

import functools
import io
import os
import re
import subprocess
import sys

import msgpack
import pytest

from chaos.live.released import RELEASES, ROOT, NoHistory
from taskq import levels
from taskq.machine.live import moves, state
from taskq.machine.machine import HANDLERS
from taskq.machine.records.entry import decode_entry
from taskq.messages import sealed, terms
from taskq.registry import LATER
from tests.formats.directed_logs import LOGS
from tests.formats.observed import NotingView
from tests.formats.replay import Node
from tests.unit.machine.held_back import HeldBack

pytestmark = pytest.mark.timeout(600)

# Version 0.1.0 cannot run the generator of random logs.
RANDOM_VERSIONS = list(RELEASES)[1:]
NEWEST = RANDOM_VERSIONS[-1]
SEEDS = range(*map(int, os.environ.get("RELEASED_SEEDS", "0:20").split(":")))
# The further logs of older releases run only with the marker `thorough`.
EARLY_SEEDS = SEEDS[:3]
ENTRY_COUNT = 700

each_version = pytest.mark.parametrize(
    "version",
    [
        pytest.param(version, marks=pytest.mark.slow if version == NEWEST else pytest.mark.thorough)
        for version in RANDOM_VERSIONS
    ],
)


class Released:
    """Gets the effects of logs from the code of releases. A log is a list of (entry, effects).

    Effects stay packed until they are needed, so that the garbage collector need not scan them.
    """

    def __init__(self, home):
        self._home = home
        self._random_logs = {}
        self._directed_effects = {}

    def random_logs(self, version, seeds):
        self.generate(version, seeds)
        return (msgpack.unpackb(self._random_logs[version, seed]) for seed in seeds)

    def generate(self, version, seeds):
        """Makes the random logs that are still missing, in one process."""
        missing = [seed for seed in seeds if (version, seed) not in self._random_logs]
        if missing:
            logs = self._run(version, "tests.formats.random_log", ENTRY_COUNT, *missing)
            for seed, log in zip(missing, logs, strict=True):
                self._random_logs[version, seed] = log

    def directed_log(self, directed):
        if directed not in self._directed_effects:
            # One process replays all logs of a release.
            version = version_for(directed)
            group = [other for other in LOGS if version_for(other) == version]
            packed = b"".join(msgpack.packb(entries_of(other)) for other in group)
            all_effects = self._run(version, "tests.formats.replay", stdin=packed)
            self._directed_effects.update(zip(group, all_effects, strict=True))
        effects = msgpack.unpackb(self._directed_effects[directed])
        return list(zip(entries_of(directed), effects, strict=True))

    def _run(self, version, module, *arguments, stdin=b""):
        """Runs a module with the packages of a release, and returns the packed values it prints."""
        packages = self._home / version
        if not packages.exists():
            try:
                RELEASES[version].unpack(packages)
            except NoHistory as error:
                pytest.skip(str(error))
        output = subprocess.check_output(
            [sys.executable, "-P", "-m", module, *map(str, arguments)],
            env={"PYTHONPATH": f"{packages}{os.pathsep}{ROOT}"},
            input=stdin,
        )
        return list(msgpack.Unpacker(io.BytesIO(output)))


@pytest.fixture(scope="module")
def released(tmp_path_factory):
    return Released(tmp_path_factory.mktemp("released"))


@functools.cache
def entries_of(directed):
    return directed.entries()


def version_for(directed):
    """Returns the oldest release that can run a log. It knows nothing of later rules."""
    last_level = entries_of(directed)[-1][0]
    return next(version for version, release in RELEASES.items() if release.level >= last_level)


def known(today, released):
    """`today` without the fields that answers have got since."""
    if isinstance(today, dict) and isinstance(released, dict):
        return {name: known(today.get(name), value) for name, value in released.items()}
    if isinstance(today, list) and isinstance(released, list) and len(today) == len(released):
        return list(map(known, today, released, strict=False))
    return today


def first_difference(log, restart_every=None):
    """Replays a log, and describes the first effect that differs from the released one, if any."""
    node = Node()
    for index, (entry, effects) in enumerate(log):
        if restart_every and index % restart_every == 0:
            node.restart()
        today = node.apply(entry)
        for part, wanted in effects.items():
            if today[part] != wanted and (part == "writes" or known(today[part], wanted) != wanted):
                return (
                    f"{part} of entry {index}: {decode_entry(entry)!r:.3000}\n"
                    f"today: {today[part]!r:.3000}\nreleased: {wanted!r:.3000}"
                )
    return None


def assert_same_effects(log, restart_every=None):
    if difference := first_difference(log, restart_every):
        pytest.fail(difference)


def random_cases():
    for version in RANDOM_VERSIONS:
        for seed in SEEDS:
            is_usual = version == NEWEST or seed in EARLY_SEEDS
            marker = pytest.mark.slow if is_usual else pytest.mark.thorough
            yield pytest.param(version, seed, marks=marker)


@pytest.mark.parametrize(("version", "seed"), list(random_cases()))
def test_random_log_has_the_released_effects(released, version, seed):
    """The machine restarts often in every other log."""
    released.generate(version, EARLY_SEEDS if seed in EARLY_SEEDS else SEEDS)
    [log] = released.random_logs(version, [seed])
    assert_same_effects(log, restart_every=3 + seed % 20 if seed % 2 else None)


def test_a_few_random_logs_of_the_newest_release_have_its_effects(released):
    """The part of the test above for which `make test` has time."""
    for log in released.random_logs(NEWEST, range(2, 4)):
        assert_same_effects(log, restart_every=100)


@each_version
def test_nodes_that_hold_writes_back_reach_the_same_state(released, version):
    plain = Node()
    nodes = HeldBack()
    [log] = released.random_logs(version, SEEDS[:1])
    for entry, _ in log:
        plain.apply(entry)
        nodes.follow(entry, plain.replies, plain.view.values)


@each_version
def test_the_random_logs_use_every_command_of_the_release(released, version):
    logs = released.random_logs(version, SEEDS)
    used = {type(command) for log in logs for entry, _ in log for command in decode_entry(entry)[2]}
    level = RELEASES[version].level
    assert used == {shape for shape in HANDLERS if LATER.get(shape, 1) <= level}


@pytest.mark.slow
def test_one_changed_byte_in_any_kind_of_record_is_noticed(released, monkeypatch):
    """Changes the last byte of the noted records of one family after the other.

    The stored record stays intact, because another command of the same entry may read it.
    """
    put = NotingView.put
    for family, log in shortest_logs_that_write(released.random_logs(NEWEST, SEEDS)).items():

        def put_changed(view, key, value, family=family):
            put(view, key, value)
            if key.startswith(family) and value:
                view.writes[-1] = ("put", key, value[:-1] + bytes([value[-1] ^ 1]))

        monkeypatch.setattr(NotingView, "put", put_changed)
        assert first_difference(log).startswith("writes of entry"), family


def shortest_logs_that_write(logs):
    """For each family of records, the shortest beginning of a log that stores a value in it."""
    shortest = {}
    for log in logs:
        for length, (_, effects) in enumerate(log, start=1):
            for action, key, *value in effects["writes"]:
                family = key[:1]
                is_shorter = family not in shortest or length < len(shortest[family])
                if action == "put" and any(value) and is_shorter:
                    shortest[family] = log[:length]
    assert len(shortest) > 30
    return shortest


@pytest.mark.slow
@pytest.mark.parametrize("directed", LOGS, ids=lambda directed: directed.name)
def test_directed_log_has_the_released_effects(released, directed):
    assert_same_effects(released.directed_log(directed))


@pytest.mark.slow
@pytest.mark.pure
@pytest.mark.parametrize(
    ("switch", "directed"),
    [
        pytest.param(switch, directed, id=f"{switch}-{directed.name}")
        for directed in LOGS
        for switch in directed.switches
    ],
)
def test_switch_that_is_on_one_level_early_is_noticed(released, monkeypatch, switch, directed):
    log = released.directed_log(directed)
    lower_by_one(switch, monkeypatch)
    assert first_difference(log) is not None


def lower_by_one(switch, monkeypatch):
    """Has the effect of editing the switch in the source."""
    if switch.startswith("term "):
        name = switch.removeprefix("term ")
        rule = terms.RULES[name]
        monkeypatch.setitem(terms.RULES, name, rule._replace(since=rule.since - 1))
        monkeypatch.setattr(terms, "_terms_of", terms._terms_of.__wrapped__)  # without its cache
        return
    module = sealed if switch == "RESTART_LEVEL" else levels
    level = getattr(module, switch) - 1
    monkeypatch.setattr(module, switch, level)

    # The machine copies these switches when it is imported.
    if switch == "READY_TIMES":
        monkeypatch.setattr(moves, "_READY_TIMES", level)
    settings_of_switch = {
        "WORKFLOW_SETTINGS": ("suspended_max", "steps_size_max", "output_size_max"),
        "DELAYED_BOUND": ("delayed_max",),
    }
    for setting in settings_of_switch.get(switch, ()):
        monkeypatch.setitem(state._SINCE, setting, level)


def test_every_switch_has_a_directed_log():
    """If this fails, add a log to `tests/formats/directed_logs/`."""
    reached = {switch for directed in LOGS for switch in directed.switches}
    assert all_switches() == reached


def all_switches():
    """Returns the switches of `levels.py`, other constants in the machine's guards, and terms."""
    switches = {
        name
        for name, value in vars(levels).items()
        if isinstance(value, int) and not name.startswith("LEVEL_")
    }
    # This one decides what a leader proposes, not what an entry does. See `test_named_disks.py`.
    switches.remove("NAMED_DISKS")
    for path in (ROOT / "taskq/machine").rglob("*.py"):
        source = path.read_text("utf-8")
        switches.update(re.findall(r"\.(?:runs|lacks)\(\s*\w+\.([A-Z]\w+)", source))
    # No command of feature level 1 has terms, so the terms of level 2 cannot come early.
    return switches | {f"term {name}" for name, rule in terms.RULES.items() if rule.since > 2}
