"""Three real processes under load, struck in every way: nothing is lost, and service comes back."""

import asyncio
from collections import Counter
from pathlib import Path

import pytest

from chaos.history import Kill
from chaos.live.failover import Run, run_failover
from chaos.live.strikes import Strike

pytestmark = pytest.mark.slow

UNPLANNED = [
    *("leader-crash", "follower-crash", "transfer", "leader-pause", "follower-wipe", "all-crash"),
]
# A machine that does ten other things; what a quiet one needs is in chaos/RESULTS.md.
GAP_SECS_MAX = 15.0


def carried_out(plan: list[str], home: Path, *, scattered: bool = False) -> Run:
    run = Run(plan, 20261121, home, 0.05, scattered=scattered, calm_secs=0.3, settle_secs=0.3)
    asyncio.run(run_failover(run))
    return run


def _each(run: Run) -> list[tuple[Kill, Strike]]:
    return list(zip(run.history.kills, run.strikes, strict=True))


@pytest.fixture(scope="module")
def struck(tmp_path_factory: pytest.TempPathFactory) -> Run:
    return carried_out(UNPLANNED, tmp_path_factory.mktemp("struck"))


@pytest.mark.timeout(150)
def test_no_promise_is_broken(struck: Run) -> None:
    assert struck.violations == []
    assert [kill.phase for kill, _ in _each(struck)] == UNPLANNED


@pytest.mark.timeout(150)
def test_the_load_did_its_work_through_all_of_it(struck: Run) -> None:
    done = Counter((call.kind, call.outcome) for call in struck.history.calls)
    assert done["submit", "ok"] > 1_000
    assert done["complete", "ok"] > 300
    assert done["complete", "refused"] > 0, "no stale token was ever tried"
    for kind in ("fail", "release", "extend", "heartbeat", "cancel", "status"):
        assert done[kind, "ok"] > 0, f"no {kind} was ever accepted"
    assert any(kill.writes_in_flight for kill in struck.history.kills)


@pytest.mark.timeout(150)
def test_service_comes_back_and_every_probe_finds_it(struck: Run) -> None:
    assert struck.failed == []
    gaps = {kill.phase: one.gap(struck.acks) for kill, one in _each(struck)}
    assert max(gaps.values()) < GAP_SECS_MAX, gaps
    assert gaps["leader-pause"] > 0.5, "an election time-out has to pass: was there a pause?"
    assert len(struck.elected) >= 1 + 4, "at the start, and after each leader that was gone"


@pytest.mark.timeout(100)
def test_a_planned_change_fails_no_request_wherever_the_clients_are(tmp_path: Path) -> None:
    run = carried_out(["transfer", "rolling-restart"], tmp_path, scattered=True)
    assert run.violations == []
    assert run.failed == []
