"""Tasks that submit into a capped queue in which only their own worker can make room."""

import pytest

import taskq
from taskq.testing import Broker
from tests.waiting import until

JOBS = """
app = taskq.App(queue=os.environ["Q"], timeout=20)
item = app.task(name="item")(lambda: None)

@app.task(name="loop")
def loop(options):
    return len({item.options(**options).submit().id for _ in range(9)})

@app.task(name="awaited")
async def awaited(_):
    return len({(await item.submit_async()).id for _ in range(9)})

@app.task(name="many")
def many(_):
    return len({one.id for one in app.submit_many([item.spec() for _ in range(9)])})

@app.task(name="atomic")
def atomic(_):
    return len(app.client.submit_atomic([item.spec() for _ in range(9)]))

@app.task(name="piped")
def piped(_):
    with app.pipeline():
        return len({item.submit().id for _ in range(9)})

@app.task(name="elsewhere")
def elsewhere(queue):
    try:
        while True:
            app.client.submit(queue, timeout=1)
    except taskq.QueueFull:
        return "full"
"""


@pytest.mark.lengthy
@pytest.mark.parametrize("executor", ["process", "thread"])
def test_a_worker_whose_runs_all_wait_for_room_passes_its_own_caps(lab, executor):
    lab.write(jobs=JOBS)
    ways = ["loop", "awaited", "many", "atomic", "piped", "loop"]
    handles = [lab.submit(way, {}) for way in ways]
    other = f"{lab.queue}.other"
    refused = [lab.submit("elsewhere", other) for _ in range(2)]
    for queue in (lab.queue, other):
        lab.client.create_queue(queue, max_waiting=2)
    lab.work("jobs:app", f"--executor={executor}", "--concurrency=2")
    assert [one.result(timeout=50) for one in handles] == [9] * len(ways)
    assert [one.result(timeout=50) for one in refused] == ["full"] * 2
    until(lambda: len(list(lab.client.tasks(queue=lab.queue, name="item"))) == 9 * len(ways))
    assert len(list(lab.client.tasks(queue=other))) == 2


def test_the_only_run_of_a_lane_passes_its_cap(lab):
    lab.write(jobs=JOBS)
    lab.client.create_queue(lab.queue, lane_max_waiting=2)
    lab.work("jobs:app", "--executor=thread")
    options = {"lane": "acme", "lane_concurrency": 1}
    assert lab.result("loop", options, **options) == 9


def test_a_run_that_fills_a_limit_passes_the_cap_instead_of_failing(lab):
    lab.write(jobs=JOBS.replace("timeout=20", "timeout=4"))
    lab.client.create_queue(lab.queue, max_waiting=2)
    lab.client.limits.put(lab.queue, concurrency=1)
    lab.work("jobs:app", "--executor=thread")
    options = {"limits": [lab.queue]}
    assert lab.result("loop", options, max_retries=0, **options) == 9


def test_a_run_has_time_left_to_handle_a_full_queue(lab):
    lab.write(jobs=JOBS.replace("timeout=1)", "timeout=60)"))
    lab.client.create_queue(other := f"{lab.queue}.other", max_waiting=1)
    lab.work("jobs:app", "--executor=thread")
    assert lab.result("elsewhere", other, timeout=4, max_retries=0) == "full"


def test_the_broker_in_memory_is_such_a_worker():
    with Broker() as broker, taskq.App(broker.url) as app:
        item = app.task(name="item")(lambda: None)
        loop = app.task(name="loop")(lambda: len([item.submit() for _ in range(3)]))
        app.client.create_queue("default", max_waiting=1)
        handle = loop.submit()
        assert (broker.run(app), handle.result()) == (4, 3)


@pytest.mark.lengthy
def test_a_blocking_submit_in_a_coroutine_does_not_wait():
    with Broker() as broker, taskq.App(broker.url, timeout=600) as app:

        @app.task(max_retries=0)
        async def greet():
            with pytest.raises(taskq.QueueFull):
                app.client.submit("full")

        app.client.create_queue("full", max_waiting=1)
        app.client.submit("full")
        handle = greet.submit()
        broker.run(app)
        assert handle.result(timeout=0) is None


ORDERED = """
app = taskq.App(queue=os.environ["Q"], timeout=0.5)
receipt = app.task(name="receipt")(lambda: None).options(delay=600)

def in_pipeline():
    with app.pipeline():
        receipt.submit()

WAYS = {
    "single": receipt.submit,
    "retry_full": lambda: app.client.submit_spec(receipt.spec(), retry_full=True),
    "many": lambda: app.submit_many([receipt.spec()])[0].id,
    "atomic": lambda: app.client.submit_atomic([receipt.spec()]),
    "piped": in_pipeline,
}

@app.task(name="book")
def book():
    for submit in WAYS.values():
        submit()
"""


@pytest.mark.lengthy
def test_a_submit_that_has_waited_in_vain_exceeds_the_cap_of_a_served_queue(lab):
    lab.write(jobs=ORDERED)
    lab.client.create_queue(lab.queue, max_waiting=2)
    lab.client.submit(lab.queue, delay=600)
    handle = lab.submit("book")
    lab.client.create_queue(lab.queue, max_waiting=1)
    lab.work("jobs:app", "--executor=thread")  # its other slots are free, so it is not stuck
    assert handle.result(timeout=30) is None
    assert len(list(lab.client.tasks(queue=lab.queue, name="receipt"))) == 5


@pytest.mark.parametrize(
    ("settings", "cap"), [({"queue_depth_threshold": 1}, 0), ({}, 1)], ids=["cluster", "cap"]
)
def test_a_submit_with_the_timeout_0_is_refused_at_once(settings, cap):
    with Broker(settings=settings) as broker, taskq.App(broker.url, timeout=600) as app:
        preview = app.task(name="preview")(lambda: None)

        @app.task(max_retries=0)
        def publish():
            app.client.submit_spec(preview.spec(), timeout=0)
            with pytest.raises(taskq.QueueFull):
                app.client.submit_spec(preview.spec(), timeout=0)
            with pytest.raises(taskq.QueueFull):
                app.client.submit_atomic([preview.spec()], timeout=0)
            with pytest.raises(taskq.PipelineFailed), app.pipeline(timeout=0):
                preview.submit()
            with pytest.raises(taskq.PipelineFailed) as raised:
                app.submit_many([preview.spec()], timeout=0)
            return type(raised.value.failures[0].error).__name__

        app.client.create_queue("default", max_waiting=cap)
        handle = publish.submit()
        assert broker.run(app) == 2
        assert handle.result(timeout=0) == "QueueFull"
