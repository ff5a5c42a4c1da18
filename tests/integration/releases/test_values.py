"""A generated value that a release carried is still carried, with the same bytes apart from notes.

If releases disagree, the latest one that carried it counts. For other values: VALUE_SEEDS=0:20000.
"""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from chaos.live.released import RELEASES, ROOT, NoHistory

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

SEEDS = os.environ.get("VALUE_SEEDS", "0:1500").split(":")


def classes_in(text):
    return sorted(re.findall(r"(\w*Class\d+|<\w+)[(.]", text))


# The corrected wrong results: the refusal, and how to see that the release had changed the value.
CORRECTED = {
    # A record or a member of an Enum arrived as one of another class.
    "would arrive as": lambda sent, came: classes_in(sent) != classes_in(came),
    # A validator ran a second time, and changed the value again.
    "a validator": lambda sent, came: "Doubling" in sent,
    # Infinity arrived as None.
    "is inf": lambda sent, came: sent.count("inf") > came.count("inf"),
    # A date, decimal or enum arrived as text or a number.
    "but would arrive as a": lambda sent, came: sent != came,
    "would arrive as its value": lambda sent, came: sent != came,
    # The class's own serializer changed the value.
    "without loss": lambda sent, came: sent != came,
    # Two keys of a dict became one.
    "two keys": lambda sent, came: sent.count(": ") > came.count(": "),
}
# Since workers read annotations (0.2.0), and those of attrs and below decorators (0.3.0), another
# member of a union would convert the value. Such a value is refused since then.
AMBIGUOUS = re.compile(r"is a bytes, but|would arrive as an? (?!str|list|int|dict)")


def outcomes_with(packages):
    program = [sys.executable, "-P", "-m", "tests.integration.releases.values_program", *SEEDS]
    variables = {"PYTHONPATH": f"{packages}{os.pathsep}{ROOT}", "PYTHONHASHSEED": "0"}
    printed = json.loads(subprocess.check_output(program, env=variables))
    assert Path(printed["package"]).parents[1] == packages
    return printed["outcomes"]


@pytest.fixture(scope="module")
def released(tmp_path_factory):
    """The outcomes with each release, the oldest first."""
    try:
        folders = [one.unpack(tmp_path_factory.mktemp("release")) for one in RELEASES.values()]
    except NoHistory as error:
        pytest.skip(str(error))
    return list(map(outcomes_with, folders))


def breaks(earlier, later):
    for seed, seen in later.items():
        for way in ("argument", "result"):
            carried = [one[seed][way] for one in earlier if "error" not in one[seed][way]]
            if not carried or (now := seen[way]) == (was := carried[-1]):
                continue
            errors = [one[seed][way].get("error", "") for one in (earlier[-1], later)]
            if way == "argument" and "Union" in seen["case"] and all(map(AMBIGUOUS.search, errors)):
                continue
            if not was["equal"] and now.get("bytes") == was["bytes"]:
                continue  # A note has corrected the value.
            # Such an argument is refused, and reading such a result raises.
            refusal = now.get("error", "") if way == "argument" else ""
            is_plain = any(mark in now.get("bytes", "") for mark in ("taskq:plain", r"\t \t"))
            is_corrected = any(
                (is_plain or text in refusal) and was_wrong(seen["sent"], was["came"])
                for text, was_wrong in CORRECTED.items()
            )
            error = now.get("error", "")
            is_stored = way == "result" and "cannot be written" not in error
            is_corrected |= is_stored and ": the result" in error
            is_corrected |= is_plain and "Union" in seen["case"]  # another member had read it
            if was["equal"] or not is_corrected:
                yield f"{seed} {way} {seen['case']}\n    was {was}\n    now {now}"


def test_what_a_release_carried_is_carried_in_the_same_way(released):
    present = outcomes_with(ROOT)
    for way in ("argument", "result"):
        assert sum("bytes" in one[way] for one in present.values()) > 0.7 * len(present)
    found = list(breaks(released, present))
    assert not found, "\n".join(found)


def test_it_finds_the_values_that_0_3_0_refused(released):
    found = "\n".join(breaks(released[:2], released[2]))
    assert "Sequence arrives as a list" in found
    assert "The result cannot be" in found
