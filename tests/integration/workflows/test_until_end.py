"""`until_end` wherever an app takes options."""

import pytest

import taskq
from tests.integration.workflows.conftest import error_of

ORDERED = {"lane": "key", "lane_concurrency": 1, "until_end": True}


def finish(broker, work):
    for _ in range(12):
        work()
        broker.advance(10)


def test_a_mutex_lasts_through_waits(app, broker, work):
    effects = []

    @app.workflow(lane="resource", lane_concurrency=1, until_end=True)
    def deploy(resource: str, number: int) -> None:
        taskq.step("in", effects.append, f"in {number}")
        taskq.sleep("hold", 5)
        taskq.step("out", effects.append, f"out {number}")

    first, _, last = [deploy.submit("database", number) for number in range(3)]
    work()
    assert last.status().waits.tasks_ahead == (str(first.id),)
    finish(broker, work)
    assert effects == ["in 0", "out 0", "in 1", "out 1", "in 2", "out 2"]


def test_the_undo_of_a_cancel_and_its_retry_come_before_the_next_task(app, broker, work):
    effects = []

    def undo():
        effects.append("undo")
        if effects.count("undo") == 1:
            raise OSError

    @app.workflow(**ORDERED)
    async def hold(key):
        await taskq.step_async("in", effects.append, "in")
        try:
            await taskq.sleep_async("hold", 3600)
        except taskq.CancelRequested:
            await taskq.step_async("undo", undo)
            raise

    first, _ = hold.submit("a"), hold.submit("a")
    work()
    first.cancel()
    finish(broker, work)
    assert effects == ["in", "undo", "undo", "in"]


def test_submits_schedules_children_and_parts_of_graphs_share_one_order(app, broker, work):
    effects = []

    @app.task(**ORDERED, backoff=5)
    def book(key, what):
        effects.append(what)
        if effects.count(what) == 1:
            raise OSError

    book.submit("a", "submit")
    app.schedules.put("yearly", book.spec("a", "due"), every=10**7).trigger()
    app.workflow(name="parent")(lambda: book.submit("a", "child").result()).submit()
    taskq.chain(
        app.task(name="key")(lambda: "a").spec(), lambda key: book.spec(key, "part")
    ).submit()
    finish(broker, work)
    assert effects[::2] == effects[1::2] == ["submit", "due", "child", "part"]


def test_a_part_with_a_placeholder_keeps_a_limit_from_options(app, broker, work):
    app.limits.put("db", concurrency=1)
    nap = app.workflow(name="nap", unique=True)(lambda key: taskq.sleep("nap", 60))
    part = nap.options(limits=["db"], until_end=True).spec
    taskq.chain(app.task(name="key")(lambda: "a").spec(), lambda key: part(key=key)).submit()
    work()
    assert app.limits["db"].running == 1


def test_a_batch_function_gets_each_key_in_order(app, broker):
    batches = []

    @app.task(batch=10, lane_concurrency=1, until_end=True)
    def book(entries):
        batches.append(sorted(entries))
        if batches.count(batches[-1]) == 1:
            raise OSError

    for entry in ("a1", "a2", "b1", "b2"):
        book.options(lane=entry[0]).submit(entry)
    finish(broker, lambda: broker.run(app))
    for key in "ab":
        own = [[one[1] for one in batch if one[0] == key] for batch in batches]
        assert list(filter(None, own)) == [["1"], ["1"], ["2"], ["2"]]


def test_a_child_in_the_slot_of_its_parent_is_an_error(app, broker, work):
    child = app.task(name="child", **ORDERED)(lambda key: None)
    handle = app.workflow(name="top", **ORDERED)(lambda key: child.submit(key).result()).submit("a")
    finish(broker, work)
    assert f"lane a, where its ancestor {handle.id} keeps a slot" in error_of(handle)


def test_it_goes_with_the_lane_unless_there_are_limits(app):
    book = app.task(name="book", **ORDERED)(lambda key: None)
    assert not book.spec(None).until_end
    assert not book.options(lane=None).spec("a").until_end
    assert not book.options(until_end=False).spec("a").until_end
    assert book.options(limits=["db"]).spec(None).until_end
    assert book.options(lane=None, limits=["db"]).spec("a").until_end


def test_bad_input_is_named(app):
    with pytest.raises(ValueError, match="until_end: requires lane or limits"):
        app.task(name="alone", until_end=True)(lambda: None).options(priority=1).submit()
    with pytest.raises(ValueError, match="until_end: requires lane or limits"):
        app.client.submit("q", until_end=True)
    with pytest.raises(TypeError, match="until_end: must be True or False"):
        app.task(name="text", lane="key", until_end="yes")(lambda key: None)
