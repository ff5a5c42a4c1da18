"""Two versions in one cluster: rolled forth, back and forth again under load, then raised for good.

The later version is made by `tests/builds/tomorrow.py`. Everything is seen from outside: what the
load heard is judged as in a campaign, and the states on the disks must be the same.
"""

import asyncio

import pytest

from chaos.live.upgrade import MARKED_AT, Run, run_upgrade, summary
from cluster.replication.links.build import OWN_BUILD
from taskq.levels import LEVEL_MAX
from taskq.results import Upgraded
from tests.builds import tomorrow

pytestmark = [pytest.mark.thorough, pytest.mark.slow, pytest.mark.timeout(240)]

TODAY = OWN_BUILD.version
LATER = LEVEL_MAX + 1
RAISED = {"raised", "after"}


@pytest.fixture(scope="module")
def upgraded(tmp_path_factory: pytest.TempPathFactory) -> Run:
    home = tmp_path_factory.mktemp("upgrade")
    run = Run(home, later=tomorrow.make(home / "tomorrow"), new_call=tomorrow.NEW_CALL)
    asyncio.run(run_upgrade(run))
    return run


def test_nothing_is_lost_and_the_states_are_the_same(upgraded: Run) -> None:
    assert upgraded.violations == []
    done = [call for call in upgraded.history.calls if call.ok]
    assert sum(call.kind == "submit" for call in done) > 500
    assert sum(call.kind == "complete" for call in done) > 200
    assert summary(upgraded)["rolls"] == 10


def test_versions_and_level_are_told(upgraded: Run) -> None:
    old, new = TODAY, tomorrow.VERSION
    assert upgraded.seen == [
        ("old", {"n1": old, "n2": old, "n3": old}, LEVEL_MAX, LEVEL_MAX),
        ("one new", {"n1": new, "n2": old, "n3": old}, LEVEL_MAX, LEVEL_MAX),
        ("all new", {"n1": new, "n2": new, "n3": new}, LEVEL_MAX, LATER),
        ("all old again", {"n1": old, "n2": old, "n3": old}, LEVEL_MAX, LEVEL_MAX),
        ("all new again", {"n1": new, "n2": new, "n3": new}, LEVEL_MAX, LATER),
        ("raised", {"n1": new, "n2": new, "n3": new}, LATER, LATER),
        ("after", {"n1": new, "n2": new, "n3": new}, LATER, LATER),
    ]


def test_nothing_new_is_done_before_the_level_is_raised(upgraded: Run) -> None:
    for when, outcome in upgraded.resumed:
        assert (outcome == "done") == (when in RAISED), when
    assert [when for when, _ in upgraded.marked] == list(MARKED_AT)
    for when, outcome in upgraded.marked:
        assert (outcome == "done") == (when in RAISED), when
        assert outcome == "done" or outcome.startswith("UNKNOWN_MESSAGE"), (when, outcome)


def test_it_is_not_raised_while_one_member_is_old(upgraded: Run) -> None:
    (why,) = upgraded.refusals
    assert f"stays at {LEVEL_MAX}: n2 is {OWN_BUILD.text()}; n3 is" in why
    assert upgraded.raised == Upgraded(LEVEL_MAX, LATER)


def test_the_old_version_refuses_to_start_and_says_why(upgraded: Run) -> None:
    assert upgraded.old_code == 1
    assert f"start a version that supports level {LATER}" in upgraded.old_said
    assert OWN_BUILD.text() in upgraded.old_said
    assert "Traceback" not in upgraded.old_said
