"""Each queue has its own limits, and the dead letters of a function stop only that function."""

import pytest

from taskq import commands
from taskq.machine.flow.forecast import Forecast
from taskq.messages.flow import Enqueue
from taskq.messages.schedules import PutSchedule, TriggerSchedule
from taskq.text.refusal_text import concerns_one_queue, is_cap_refusal
from tests.unit.machine.steps.runs import HOUR, code

FULL = "QUEUE_FULL"
SIZE_MAX = 10_000
# Three tasks with this payload fit into `SIZE_MAX`, and four do not.
THIRD = bytes(2_800)
# Each limit, as (settings, the options of tasks of which three fill a queue).
LIMITS = {
    "depth": ({"queue_depth_threshold": 3}, {}),
    "delayed": ({"delayed_max": 3}, {"delay_ms": HOUR}),
    "bytes": ({"queue_bytes_threshold": SIZE_MAX}, {"payload": THIRD}),
    "delayed bytes": ({"queue_bytes_threshold": SIZE_MAX}, {"payload": THIRD, "delay_ms": HOUR}),
}
each_limit = pytest.mark.parametrize(("settings", "options"), LIMITS.values(), ids=LIMITS)


def fill_with_dead_letters(cluster, name, queue="q"):
    """Lets three large tasks die, so that their name has no room for a fourth."""
    cluster.configure(queue_bytes_threshold=SIZE_MAX)
    ids = cluster.fill(3, THIRD, name=name, queue=queue)
    for run in cluster.claim(queue=queue):
        cluster.bury(run)
    return ids


@each_limit
def test_a_full_queue_leaves_the_whole_limit_to_another(cluster, settings, options):
    cluster.configure(**settings)
    cluster.fill(3, queue="imports", **options)
    cluster.fill(3, queue="mails", **options)

    refusal = cluster.submit(queue="imports", **options)

    assert refusal.code == FULL
    assert "queue imports" in refusal.message
    assert next(iter(settings)) in refusal.message
    assert concerns_one_queue(refusal.message)
    assert not is_cap_refusal(refusal.message)
    assert cluster.machine.state.queues.refused == {"imports": (1, refusal.message)}


@each_limit
def test_a_plain_batch_is_refused_only_in_its_full_queue(cluster, settings, options):
    cluster.configure(**settings)
    queues = ["imports"] * 4 + ["mails"]
    tasks = [list(cluster.new(queue=queue, **options))[:-1] for queue in queues]

    reply = cluster.do(commands.SubmitTasks([commands.SubmitTask(*task) for task in tasks]))

    assert [is_accepted for is_accepted, _ in reply.answers] == [True, True, True, False, True]


@each_limit
def test_an_atomic_batch_adds_up_its_tasks_by_queue(cluster, settings, options):
    cluster.configure(**settings)
    too_many = [cluster.new(name=name, **options) for name in "abcd"]
    spread = [cluster.new(queue=queue, **options) for queue in "qqqrrr"]

    assert code(cluster.do(Enqueue(too_many, atomic=True))) == FULL
    assert cluster.stats().totals["submitted"] == 0
    assert code(cluster.do(Enqueue(spread, atomic=True))) is None


def test_an_atomic_batch_counts_delayed_tasks_apart_but_their_bytes_together(cluster):
    cluster.configure(queue_depth_threshold=2, queue_bytes_threshold=SIZE_MAX)
    large = [cluster.new(THIRD, delay_ms=delay_ms) for delay_ms in (0, 0, HOUR, HOUR)]
    small = [cluster.new(delay_ms=delay_ms) for delay_ms in (0, 0, HOUR, HOUR)]

    assert "queue_bytes_threshold" in cluster.do(Enqueue(large, atomic=True)).message
    assert code(cluster.do(Enqueue(small, atomic=True))) is None


@each_limit
def test_a_forecast_adds_up_the_tasks_of_a_queue_whatever_their_names(cluster, settings, options):
    cluster.configure(**settings)
    forecast = Forecast(cluster.machine.state)
    for name in "abc":
        assert forecast.add(list(cluster.new(name=name, **options))) is None

    assert forecast.add(list(cluster.new(name="d", **options))).queue == "q"
    assert forecast.add(list(cluster.new(queue="other", **options))) is None


def test_delayed_tasks_of_another_queue_do_not_change_how_near_tasks_count(cluster):
    cluster.configure(queue_depth_threshold=2)
    cluster.fill(2, queue="reminders", delay_ms=HOUR)
    cluster.fill(2, delay_ms=1_000)

    assert code(cluster.submit()) == FULL
    assert code(cluster.submit(delay_ms=HOUR)) is None


def test_a_workflow_that_awaits_a_retry_takes_no_room(cluster):
    cluster.configure(queue_depth_threshold=1, queue_bytes_threshold=4_000)
    run = cluster.start(THIRD, backoff_ms=60_000)
    cluster.put(run, "first")
    cluster.fail(run)

    assert cluster.state(run.task_id) == "retrying"
    assert code(cluster.submit(THIRD)) is None


def test_a_debounce_may_grow_only_within_its_own_queue(cluster):
    cluster.configure(queue_bytes_threshold=SIZE_MAX)
    cluster.fill(3, THIRD, queue="imports")
    debounced = {"unique": "key", "debounce_ms": 60_000}
    cluster.submit(**debounced)

    assert cluster.submit(THIRD * 3, **debounced).joined
    assert code(cluster.submit(THIRD * 4, **debounced)) == FULL
    assert code(cluster.submit(THIRD)) == FULL
    assert cluster.submit(**debounced).joined
    assert code(cluster.submit(THIRD)) is None


def test_a_schedule_waits_only_for_its_own_queue(cluster):
    cluster.configure(queue_depth_threshold=1)
    cluster.submit(queue="imports")
    for queue in ("imports", "mails"):
        cluster.do(PutSchedule(queue, queue, every_ms=HOUR))

    assert code(cluster.do(TriggerSchedule("imports"))) == FULL
    assert cluster.do(TriggerSchedule("mails")).made


def test_dead_letters_stop_only_their_function_in_their_queue(cluster):
    fill_with_dead_letters(cluster, "archive")

    refusal = cluster.submit(THIRD, name="archive")

    assert refusal.code == FULL
    assert "archive" in refusal.message
    assert "dead letters" in refusal.message
    cluster.fill(3, THIRD, name="mail")
    cluster.fill(3, THIRD, name="archive", queue="other")


def test_a_function_without_statistics_of_its_own_is_not_stopped_by_another(cluster):
    cluster.do(Enqueue([cluster.new(name=f"job{number}", ttl_ms=1) for number in range(500)]))
    cluster.wait(1)
    fill_with_dead_letters(cluster, "archive")

    assert "q" in cluster.machine.state.names.rests
    assert code(cluster.submit(THIRD, name="archive")) == FULL
    assert code(cluster.submit(THIRD, name="mail")) is None


def test_deleting_a_dead_letter_makes_room_for_its_function(cluster):
    first, *_ = fill_with_dead_letters(cluster, "archive")

    cluster.do(commands.DeleteDead([first]))

    assert code(cluster.submit(THIRD, name="archive")) is None


def test_dead_letters_make_room_when_their_retention_ends(cluster):
    fill_with_dead_letters(cluster, "archive")
    cluster.now += cluster.machine.settings.dead_retention_ms

    cluster.do(commands.Retain())

    assert cluster.machine.state.usage.list_failed(10) == []


def test_a_redrive_succeeds_in_a_full_queue_and_then_counts_as_waiting(cluster):
    dead_ids = fill_with_dead_letters(cluster, "archive")
    cluster.configure(queue_depth_threshold=3)
    cluster.fill(3, THIRD, name="mail")

    reply = cluster.do(commands.RedriveDead(dead_ids))

    assert [is_redriven for is_redriven, _ in reply.answers] == [True] * 3
    cluster.complete(*cluster.claim(3))
    assert code(cluster.submit(name="mail")) == FULL
    assert code(cluster.submit(name="mail", queue="other")) is None


def test_the_steps_and_output_of_a_dead_letter_count_even_if_they_grow_later(cluster):
    run = cluster.start()
    cluster.write(run, "x" * 2_000)
    cluster.put(run, children=[cluster.child("part")])
    cluster.bury(run)
    usage = cluster.machine.state.usage
    size_at_death = usage.failed("q", "flow").dead_size

    cluster.finish(cluster.run("children"), bytes(5_000))

    assert size_at_death > 2_000
    assert usage.failed("q", "flow").dead_size >= size_at_death + 5_000
    assert usage.failed("q", "flow").dead_size == cluster.stats().dead_size
    cluster.do(commands.RedriveDead([run.task_id]))
    assert usage.failed("q", "flow").dead_size == 0


def test_a_parent_waits_only_for_the_queue_of_its_children(cluster):
    cluster.configure(queue_depth_threshold=2)
    cluster.fill(2, queue="imports")
    cluster.parent_of(cluster.child("over", queue="imports"))

    unaffected = cluster.parent_of(cluster.child("mail", queue="mails"))
    waiting = cluster.parent_of(cluster.child("row", queue="imports"))

    assert list(cluster.steps(unaffected)) == ["mail"]
    assert list(cluster.steps(waiting)) == []
    cluster.claim(queue="imports")
    cluster.wait(1_000)
    assert cluster.run().task_id == waiting


def test_a_parent_waits_until_the_dead_letters_of_its_child_are_gone(cluster):
    dead_ids = fill_with_dead_letters(cluster, "part", queue="children")
    cluster.configure(queue_bytes_threshold=SIZE_MAX // 2)
    parent = cluster.parent_of(cluster.child("first"))
    cluster.wait(1_000)
    assert cluster.claim() == []

    cluster.do(commands.DeleteDead(dead_ids))
    cluster.wait(1_000)

    assert cluster.run().task_id == parent
