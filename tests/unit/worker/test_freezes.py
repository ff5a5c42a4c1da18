"""When a freeze has lasted too long, and which claims may wait beside a run."""

import asyncio
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from taskq.client.leases.held import Held, Holding, LeasePhase
from taskq.results import ClaimedTask
from taskq.worker.freezes.cautious_link import CautiousLink
from taskq.worker.freezes.observer import Freeze, Orders
from taskq.worker.freezes.pulse import earliest_timeout
from taskq.worker.suspects import SUSPECT_LOSSES, Suspects

ORDERS = Orders(
    worker_pid=0,
    stacks_pipe=0,
    signal_socket=None,
    silence_secs=30,
    grace_secs=15,
    may_end=True,
    logs_json=False,
)
WAIT_SECS = 20


def claimed_task(**fields: Any) -> ClaimedTask:
    empty = dict.fromkeys(ClaimedTask._fields)
    return ClaimedTask(**empty | {"token": 1, "attempt": 1, "lease_ms": 30_000} | fields)


def holding(timeout_at: float | None, phase: LeasePhase = LeasePhase.OPEN) -> Holding:
    return Holding(claimed_task(), phase, timeout_at)


@pytest.mark.parametrize(
    ("within_limits_secs", "has_stop_signal", "allowed_secs"),
    [(0, False, 45), (2, False, 45), (120, False, 135), (120, True, 45)],
)
def test_a_freeze_may_last_until_its_runs_are_lost_and_past_a_time_limit(
    within_limits_secs: int, has_stop_signal: bool, allowed_secs: int
) -> None:
    freeze = Freeze(ORDERS, within_limits_secs)
    for _ in range(allowed_secs):
        freeze.add(1)
    assert not freeze.is_too_long(has_stop_signal=has_stop_signal)
    freeze.add(1)
    assert freeze.is_too_long(has_stop_signal=has_stop_signal)


def test_a_suspended_machine_is_no_freeze() -> None:
    freeze = Freeze(ORDERS, within_limits_secs=0)
    freeze.add(3_600)
    assert not freeze.is_too_long(has_stop_signal=False)


@pytest.mark.parametrize(
    ("holdings", "expected"),
    [
        ([], 0),
        ([holding(600), holding(100)], 100),
        ([holding(600), holding(None)], 0),
        ([holding(600), holding(None, LeasePhase.SENDING)], 600),
        ([holding(600, LeasePhase.LOST)], 0),
    ],
)
def test_the_time_limit_of_one_run_does_not_cover_for_another(
    holdings: list[Holding], expected: float
) -> None:
    assert earliest_timeout(holdings) == expected


class Claimer:
    """A `CautiousLink` whose session is a mock."""

    def __init__(self, *, expects_fragile: bool = False) -> None:
        self.session = Mock(claim=AsyncMock(return_value=[]))
        client = Mock(worker=Mock(return_value=self.session))
        self.link = CautiousLink(client, "worker", 4, 15, None)
        self.held = Held(15, now=0)
        self.suspects = Suspects(Mock())
        keeper = Mock(held=self.held, until=AsyncMock())
        self.link.open(keeper, self.suspects, expects_fragile=expects_fragile)

    async def receive(self, task: ClaimedTask) -> None:
        self.session.claim.return_value = [task]
        self.held.claimed(await self.link.claim(["work"], 1, WAIT_SECS), now=0)

    async def does_next_claim_wait(self) -> bool:
        await self.link.claim(["work"], 1, WAIT_SECS)
        return self.session.claim.call_args.kwargs["wait"] == WAIT_SECS


@pytest.mark.parametrize(
    ("fields", "waits"),
    [
        ({"retries_left": 0}, True),
        ({"timeout_ms": 1_000, "retries_left": 3}, True),
        ({"timeout_ms": 1_000, "retries_left": 0}, False),
        ({"at_most_once": True}, False),
    ],
)
async def test_no_claim_waits_beside_a_run_once_a_fragile_task_has_arrived(
    fields: dict[str, Any], waits: bool
) -> None:
    claimer = Claimer()
    await claimer.receive(claimed_task(**fields))
    assert await claimer.does_next_claim_wait() is waits
    claimer.held.clear()
    assert await claimer.does_next_claim_wait()


async def test_no_claim_waits_while_a_suspect_runs() -> None:
    claimer = Claimer()
    suspect = claimed_task(lost_runs=SUSPECT_LOSSES)
    await claimer.receive(suspect)
    claimer.suspects.admit(suspect, now=0)
    assert not await claimer.does_next_claim_wait()
    claimer.suspects.left(suspect.token)
    assert await claimer.does_next_claim_wait()


async def test_only_one_claim_waits_if_fragile_tasks_are_expected() -> None:
    claimer = Claimer(expects_fragile=True)
    has_task = asyncio.Event()

    async def wait_for_task(*_: object, **__: object) -> list[ClaimedTask]:
        await has_task.wait()
        return []

    claimer.session.claim.side_effect = wait_for_task
    claims = [asyncio.create_task(claimer.does_next_claim_wait()) for _ in range(2)]
    await asyncio.sleep(0)
    assert claimer.session.claim.call_count == 1
    has_task.set()
    await asyncio.gather(*claims)
