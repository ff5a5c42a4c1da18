"""Tasks that wait for a retry count only against the submits of their own function."""

import pytest

from taskq import commands
from taskq.machine.flow.forecast import Forecast
from taskq.messages.flow import Enqueue
from taskq.messages.schedules import PutSchedule, TriggerSchedule
from taskq.text.refusal_text import concerns_one_queue
from tests.unit.machine.capacity.test_shares import FULL, SIZE_MAX, THIRD
from tests.unit.machine.steps.runs import HOUR, code

BACKOFF_MS = 60_000
# With each of these settings, three tasks with the payload `THIRD` fill a queue.
LIMITS = {"queue_depth_threshold": 3, "queue_bytes_threshold": SIZE_MAX}


@pytest.fixture(params=LIMITS)
def setting(cluster, request):
    """Sets one of the limits, and provides its name."""
    cluster.configure(**{request.param: LIMITS[request.param]})
    return request.param


def fail_hooks(cluster, count=3):
    """Lets tasks of the function `hook` wait for a retry, and returns their ids."""
    ids = cluster.fill(count, THIRD, name="hook", backoff_ms=BACKOFF_MS)
    for run in cluster.claim():
        cluster.fail(run)
    return ids


def test_the_refusal_of_a_retrying_function_names_it_and_its_retries(cluster, setting):
    fail_hooks(cluster)

    refusal = cluster.submit(THIRD, name="hook")

    assert refusal.code == FULL
    assert "hook" in refusal.message
    assert "retries" in refusal.message
    assert setting in refusal.message
    assert concerns_one_queue(refusal.message)


def test_other_functions_keep_the_whole_limit_and_no_more(cluster, setting):
    fail_hooks(cluster)
    cluster.fill(2, THIRD, name="mail")
    cluster.fill(1, THIRD, name="sms")

    refusal = cluster.submit(THIRD, name="sms")

    assert setting in refusal.message
    assert "Add workers" in refusal.message


def test_a_few_retries_add_to_the_backlog_but_are_not_named_as_the_cause(cluster, setting):
    fail_hooks(cluster, count=1)
    cluster.fill(2, THIRD, name="mail")

    assert "Add workers" in cluster.submit(THIRD, name="hook").message
    assert code(cluster.submit(THIRD, name="mail")) is None


def test_a_retry_that_is_due_counts_for_the_whole_queue(cluster, setting):
    fail_hooks(cluster)

    cluster.wait(2 * BACKOFF_MS)

    assert "Add workers" in cluster.submit(THIRD, name="mail").message
    assert cluster.machine.state.usage.list_failed(10) == []


def test_cancelling_a_retry_makes_room_for_its_function(cluster, setting):
    first, *_ = fail_hooks(cluster)

    cluster.do(commands.CancelTask(first))

    assert code(cluster.submit(THIRD, name="hook")) is None


def test_retries_and_dead_letters_of_a_function_add_up(cluster):
    cluster.configure(queue_bytes_threshold=SIZE_MAX)
    fail_hooks(cluster, count=1)
    cluster.fill(2, THIRD, name="hook")
    for run in cluster.claim():
        cluster.bury(run)

    assert "dead letters" in cluster.submit(THIRD, name="hook").message


def test_an_atomic_batch_is_refused_only_with_the_retrying_function(cluster, setting):
    fail_hooks(cluster)
    mixed = [cluster.new(THIRD, name=name) for name in ("mail", "hook")]
    healthy = [cluster.new(THIRD, name=name) for name in ("mail", "sms")]

    assert "hook" in cluster.do(Enqueue(mixed, atomic=True)).message
    assert code(cluster.do(Enqueue(healthy, atomic=True))) is None


def test_a_forecast_refuses_only_the_retrying_function(cluster, setting):
    fail_hooks(cluster)
    forecast = Forecast(cluster.machine.state)

    assert "retries" in forecast.add(list(cluster.new(THIRD, name="hook"))).refusal.message
    assert forecast.add(list(cluster.new(THIRD, name="mail"))) is None


def test_the_schedule_of_another_function_runs(cluster, setting):
    fail_hooks(cluster)
    cluster.do(PutSchedule("hourly", "q", "report", payload=THIRD, every_ms=HOUR))

    assert cluster.do(TriggerSchedule("hourly")).made


def test_a_retrying_workflow_that_has_begun_neither_takes_nor_adds_room(cluster, setting):
    run = cluster.start(THIRD, backoff_ms=BACKOFF_MS)
    cluster.put(run, "first")
    cluster.fail(run)

    cluster.fill(3, THIRD, name="flow")

    assert code(cluster.submit(THIRD, name="mail")) == FULL
