"""What signals cost workflows that restart, or that end and leave a backlog."""

import re
from itertools import islice

import pytest

import taskq
from taskq.messages.signal_keys import is_generated

added = taskq.Signal("added", int, answer=int)


def test_only_a_key_that_an_error_has_named_outlasts_the_window(app, broker):
    taken = []

    @app.workflow(unique=[])
    def account():
        for amount in islice(added.each(), 3):
            taskq.step("book", taken.append, amount)
            added.answer(amount)
        taskq.restart()

    handle = account.submit()
    added.send(handle, 1)
    app.client.steps.signal(handle.id, "added", b"2")
    with pytest.raises(TimeoutError) as raised:
        added.ask(account.spec(), 3, timeout=0)
    keys = [step.name.partition("/")[2] for step in app.client.steps.read(handle.id).steps]
    assert all(map(is_generated, keys))
    assert re.search(r"with the key '(\w+)'", str(raised.value))[1] == keys[2]
    broker.run(app)
    broker.advance(3 * 3600)
    assert [added.send(handle, 0, key=key) for key in keys] == [True, True, False]
    assert taken == [1, 2, 3]


@pytest.mark.lengthy
@pytest.mark.parametrize("style", ["loop", "drain", "poll", "async"])
def test_workflows_that_end_read_a_backlog_in_order(app, broker, style):
    """The first workflow reads five. In the middle two styles, the next one reads all others."""
    batches = []

    def plain(is_first: bool):
        if style == "loop" or is_first:
            batch = list(islice(added.each(), 5))
        elif style == "drain":
            batch = list(added.each(idle=0))
        else:
            batch = [added.wait(timeout=0) for _ in range(55)]
        batches.append(batch)

    async def coroutine(is_first: bool):
        batches.append([await added.wait_async() for _ in range(5)])

    workflow = app.workflow(name="batch", unique=[])(coroutine if style == "async" else plain)
    for number in range(60):
        added.send(workflow.spec(number == 0), number, start=True)
    broker.run(app)
    assert [number for batch in batches for number in batch] == list(range(60))
    assert len(batches) == (2 if style in ("drain", "poll") else 12)


@pytest.mark.parametrize("force", [False, True])
def test_a_cancelled_workflow_keeps_its_backlog_for_a_redrive(app, broker, force):
    taken = []
    is_down = [True]

    @app.workflow(unique=[], keep_args=True)
    def deliver():
        for number in islice(added.each(), 10):
            if number == 15 and taskq.step("is down", bool, is_down):
                taskq.sleep("back off", 3600)
            taskq.step(f"post {number}", taken.append, number)

    @app.workflow
    def asker():
        added.ask(deliver.spec(), 50, start=True)

    for number in range(50):
        added.send(deliver.spec(), number, start=True)
    asking = asker.submit()
    broker.run(app)
    second = deliver.submit()
    second.cancel(force=force)
    broker.run(app)
    assert second.status().unread_signals == 35
    assert app.client.stats().totals["unread_signals"] == 35
    assert f"{second.id} does not answer" in asking.status().reason
    is_down.clear()
    app.client.steps.redrive(second.id, from_step="is down")
    broker.run(app)
    assert taken == list(range(51))
