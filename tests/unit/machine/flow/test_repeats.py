"""An idempotency key makes one task, for one request, whatever other tenants submit."""

import pytest

from taskq import commands
from taskq.limits import DEDUP_WINDOW_MS_DEFAULT
from taskq.messages.flow import Enqueue, NewTask
from taskq.messages.keyed_ids import FINGERPRINT, is_keyed, keyed_id
from taskq.messages.maps import AddToKey
from taskq.messages.schedules import PutSchedule, TriggerSchedule
from tests.unit.machine.flow.twins import Twins

GIVEN = bytes.fromhex("6a1c7d520f0e8b5c9d3e2f4a6b8c0d1e")
OWN = keyed_id("q", GIVEN)


def keyed(payload=b"a", given=GIVEN, **terms):
    terms[FINGERPRINT] = payload.ljust(16).hex()
    return NewTask(given, "q", payload=payload, terms=terms)


def check_repeats(twins, first, **terms):
    submitted = twins.machine.state.counters.submitted
    assert twins.send(keyed(**terms)) == first
    assert twins.send(keyed(b"b")).code == "ALREADY_EXISTS"
    assert twins.machine.state.counters.submitted == submitted


def test_another_request_is_refused_for_as_long_as_the_task_is_known(twins):
    first = twins.send(keyed())
    assert first == (OWN, False)
    check_repeats(twins, first)
    twins.complete(*twins.claim())
    for _ in range(3):
        twins.wait(DEDUP_WINDOW_MS_DEFAULT + 1_000)
        twins.do(commands.Retain())
        check_repeats(twins, first)


def test_a_key_is_free_again_when_its_task_is_forgotten(twins):
    twins.send(keyed())
    twins.bury(*twins.claim())
    twins.do(commands.DeleteDead([OWN]))
    check_repeats(twins, (OWN, False))
    twins.wait(DEDUP_WINDOW_MS_DEFAULT + 1_000)
    twins.do(commands.Retain())
    assert twins.send(keyed(b"b")) == twins.send(keyed(b"b")) == (OWN, False)
    assert twins.send(keyed(b"a")).code == "ALREADY_EXISTS"
    assert twins.payloads() == b"b"


def test_a_submit_that_joined_is_compared_too(twins):
    holder = twins.submit(unique="u").task_id
    assert twins.send(keyed(unique="u")) == (holder, True)
    check_repeats(twins, (holder, True), unique="u")


def test_batches(twins):
    twins.send(keyed())
    batch = [keyed(b"c", bytes(16)), keyed(b"b")]
    assert twins.do(Enqueue(batch, atomic=True)).message.startswith("tasks[1]: this idempotency")
    assert [accepted for accepted, _ in twins.do(Enqueue(batch)).answers] == [True, False]
    assert twins.payloads() == b"ac"


@pytest.mark.parametrize("joins", [False, True])
def test_the_id_that_was_sent_may_be_taken_in_another_queue(twins, joins):
    twins.submit(queue="theirs", unique="u")
    twins.send(NewTask(GIVEN, "theirs", terms={"unique": "u"} if joins else {}))
    assert twins.send(keyed()) == (OWN, False)
    assert twins.payloads() == b"a"


def test_a_repeat_across_the_upgrade():
    twins = Twins(level=2)
    assert "unknown term" in twins.send(keyed()).message
    twins.do(commands.SubmitTask(GIVEN, "q", payload=b"a"))
    twins.level = 3
    twins.do(commands.RaiseLevel(3))
    check_repeats(twins, (GIVEN, False))


def test_a_schedule_is_not_kept_from_its_task(twins):
    twins.do(PutSchedule("s", "q", every_ms=60_000), commands.SubmitTask(GIVEN, "theirs"))
    task_id, made = twins.do(TriggerSchedule("s", GIVEN))
    assert made
    assert is_keyed(task_id)
    assert twins.do(TriggerSchedule("s", GIVEN)) == (task_id, False)


def test_a_change_of_a_map_is_compared_if_its_id_is_of_a_key(twins):
    for change_id, amount, expected in [(GIVEN, 1, 1), (GIVEN, 1, 1), (OWN[::-1], 5, 6)] * 2:
        assert twins.do(AddToKey("m", "k", amount, change_id=change_id)).sum == expected
    assert twins.do(AddToKey("m", "k", 2, change_id=GIVEN)).code == "ALREADY_EXISTS"
    assert twins.do(AddToKey("m", "k", 2, change_id=OWN[::-1])).sum == 6
