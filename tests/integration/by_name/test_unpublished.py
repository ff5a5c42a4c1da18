"""What a worker does with a task that was submitted before its function was published."""

import pytest

import taskq
from taskq import TaskState


def run_to_end(broker, app):
    """Runs the app's tasks, including all their retries."""
    for _ in range(5):
        broker.run(app)
        broker.advance(600)


def recording(charges):
    def charge(order):
        charges.append(order)

    return charge


def failing(runs):
    def function():
        runs.append(taskq.current_task().is_last_try)
        raise TimeoutError("the bank's answer is lost")

    return function


@pytest.mark.parametrize(
    ("declared", "given", "run_count"),
    [
        ({"max_retries": 0}, {}, 1),
        ({"max_retries": 1}, {}, 2),
        ({"max_retries": 0}, {"max_retries": 3}, 4),
        ({"at_most_once": True}, {}, 1),
        ({"at_most_once": True, "max_retries": 1}, {}, 2),
        ({}, {}, 4),
    ],
)
def test_the_worker_lowers_the_retries(declared, given, run_count, broker, billing, shop):
    runs = []
    billing.task(name="charge", **declared)(failing(runs))
    handle = shop.by_name("charge").options(**given).submit()

    run_to_end(broker, billing)

    assert runs == [False] * (run_count - 1) + [True]
    assert handle.status().state is TaskState.DEAD


@pytest.mark.parametrize("max_retries", [0, 1])
@pytest.mark.parametrize("is_in_step", [False, True])
def test_the_worker_lowers_the_retries_of_a_workflow(
    max_retries, is_in_step, broker, billing, shop
):
    runs = []

    @billing.workflow(name="checkout", max_retries=max_retries)
    def checkout():
        taskq.sleep("first", 1)
        if is_in_step:
            taskq.step("charge", failing(runs))
        else:
            failing(runs)()

    handle = shop.submit("checkout")
    run_to_end(broker, billing)

    assert len(runs) == max_retries + 1
    assert handle.status().state is TaskState.DEAD


@pytest.mark.parametrize(
    ("declared", "option"),
    [
        ({"unique": True}, "unique"),
        ({"unique": lambda order: order}, "unique"),
        ({"limits": ["bank"]}, "limits"),
    ],
)
def test_a_task_without_its_key_or_limit_is_a_dead_letter_until_it_is_redriven(
    declared, option, broker, billing, shop, charges
):
    billing.task(name="charge", **declared)(recording(charges))
    handle = shop.submit("charge", 17)

    broker.run(billing)
    assert charges == []
    assert option in handle.status().reason

    shop.client.redrive([handle.id])
    broker.run(billing)
    assert charges == [17]


def test_submitting_the_dead_letter_again_runs_it_once(broker, billing, shop, charges):
    billing.task(name="charge", unique=True)(recording(charges))
    shop.submit("charge", 17)
    broker.run(billing)

    shop.submit("charge", 17)
    shop.submit("charge", 17)
    broker.run(billing)

    assert charges == [17]


@pytest.mark.parametrize("unique", ["given", None])
def test_a_task_whose_submit_has_decided_on_the_key_runs(unique, broker, billing, shop, charges):
    billing.task(name="charge", unique=True)(recording(charges))
    shop.by_name("charge").options(unique=unique).submit(17)

    broker.run(billing)

    assert charges == [17]


def test_a_lost_lease_does_not_let_the_task_run_without_its_key(broker, billing, shop, charges):
    billing.task(name="charge", unique=True)(recording(charges))
    handle = shop.submit("charge", 17)
    broker.client().worker().claim(["billing"])
    broker.advance(3600)

    broker.run(billing)

    assert charges == []
    assert handle.status().state is TaskState.DEAD


def test_the_dead_letter_of_a_schedule_names_it_and_putting_it_again_helps(
    broker, billing, shop, charges
):
    billing.task(name="charge", unique=True)(recording(charges))
    spec = shop.by_name("charge").s(17)
    handle = shop.schedules.put("monthly", spec, every=3600).trigger()
    broker.run(billing)
    assert "monthly" in handle.status().reason

    shop.schedules.put("monthly", spec, every=3600).trigger()
    broker.run(billing)

    assert charges == [17]
