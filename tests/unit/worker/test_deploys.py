"""What a worker sends about its app, against scripted answers."""

import asyncio
import logging
import time

import pytest

import taskq
from taskq.messages.schedules import (
    Declared,
    DeclareRelease,
    PutSchedule,
    Review,
    ReviewWorker,
)
from taskq.worker import deploys

DECLARED = Declared(False, "", [], [], [])
NO_LEADER = taskq.RequestRefused("NO_LEADER", "an election is in progress")
DENIED = taskq.RequestRefused("PERMISSION_DENIED", "the key may not do that")
TOO_NEW = taskq.RequestRefused("UNKNOWN_MESSAGE", "raise it with `taskq cluster upgrade`")


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch, caplog):
    monkeypatch.setattr(deploys, "REVIEW_SECS", 0)
    caplog.set_level(logging.INFO, "taskq.worker")


async def requests_for(answers, schedule_count=1):
    """Runs a deploy until it has received all answers, and returns the kinds of its requests."""
    remaining = list(answers)
    stopping = asyncio.Event()
    sent = []

    async def send(command):
        if isinstance(command, ReviewWorker):
            sent.append("review")
        elif command.stopping:
            sent.append("withdraw")
            return DECLARED
        else:
            sent.append("declare")
        answer = remaining.pop(0)
        if not remaining:
            stopping.set()
        if isinstance(answer, Exception):
            raise answer
        return answer

    release = DeclareRelease("shop", [PutSchedule("report", "q")] * schedule_count)
    deploy = deploys.Deploy(send, release, None, b"w" * 16, ["q"], time.monotonic())
    await deploy.run_until(stopping)
    return " ".join(sent)


def levels_in(caplog):
    return [record.levelname for record in caplog.records]


async def test_a_worker_declares_again_when_asked_and_withdraws_when_it_stops():
    answers = [DECLARED, Review(), NO_LEADER, Review(wanted=True), DECLARED]
    assert await requests_for(answers) == "declare review review review declare withdraw"


async def test_a_declaration_is_repeated_through_an_outage_with_one_warning(caplog):
    answers = [NO_LEADER, NO_LEADER, DECLARED, Review()]
    assert await requests_for(answers) == "declare declare declare review withdraw"
    assert levels_in(caplog) == ["WARNING", "INFO"]


@pytest.mark.parametrize(("schedule_count", "levels"), [(1, ["ERROR"]), (0, [])])
async def test_a_permanent_refusal_is_an_error_if_the_app_has_schedules(
    caplog, schedule_count, levels
):
    assert await requests_for([DENIED], schedule_count) == "declare withdraw"
    assert levels_in(caplog) == levels


@pytest.mark.parametrize("schedule_count", [0, 1])
async def test_a_worker_names_the_upgrade_once_and_declares_after_it(caplog, schedule_count):
    answers = [NO_LEADER, TOO_NEW, TOO_NEW, DECLARED, Review()]
    sent = await requests_for(answers, schedule_count)
    assert sent == "declare declare declare declare review withdraw"
    assert caplog.text.count("taskq cluster upgrade") == 1
