"""A result that the cluster does not keep cannot fail its task."""

import pytest

import taskq
from taskq.limits import MIB


class Receipt:
    """A value that no codec can encode."""


def make_receipt():
    return Receipt()


@pytest.fixture
def app(broker):
    with taskq.App(broker.url) as made:
        yield made


def state_of(handle):
    return handle.status().state.name


@pytest.mark.parametrize("make", [make_receipt, lambda: float("nan"), lambda: "x" * (4 * MIB)])
def test_an_ignored_result_completes_its_task_without_failure_hooks(app, broker, make):
    failures = []
    app.on_failure(lambda run, error: failures.append(error))
    task = app.task(name="charge", keep_result=False)(make)
    handle = task.submit()
    broker.run(app)
    assert handle.result(timeout=0) is None
    assert failures == []


def test_the_option_of_the_submit_overrides_the_decorator(app, broker):
    ignoring = app.task(name="ignoring", keep_result=False)(make_receipt)
    keeping = app.task(name="keeping")(make_receipt)
    kept = ignoring.options(keep_result=True).submit()
    ignored = keeping.options(keep_result=False).submit()
    broker.run(app)
    with pytest.raises(TypeError, match="could not be stored whole"):
        kept.result(timeout=0)
    assert ignored.result(timeout=0) is None


def test_a_raw_function_may_return_anything_that_is_ignored(app, broker):
    task = app.task(name="raw", keep_result=False)(taskq.raw(lambda payload: Receipt()))
    handle = task.submit(b"")
    broker.run(app)
    assert state_of(handle) == "COMPLETED"


def test_each_task_of_a_batch_has_its_own_option(app, broker):
    @app.task(batch=3, batch_wait=0, max_retries=0)
    def charge(orders):
        return [KeyError(order) if order == "bad" else Receipt() for order in orders]

    ignoring = charge.options(keep_result=False)
    handles = [ignoring.submit("first"), charge.submit("second"), ignoring.submit("bad")]
    broker.run(app)
    assert [state_of(handle) for handle in handles] == ["COMPLETED", "COMPLETED", "DEAD"]
    assert handles[0].result(timeout=0) is None
    with pytest.raises(TypeError, match="could not be stored whole"):
        handles[1].result(timeout=0)


@pytest.mark.parametrize(("returned", "state"), [([], "COMPLETED"), ([KeyError()] * 3, "DEAD")])
def test_the_length_of_an_ignored_batch_result_matters_only_with_errors(
    app, broker, returned, state
):
    task = app.task(name="charge", batch=2, batch_wait=0, keep_result=False)(lambda items: returned)
    handle = task.submit(1)
    broker.run(app)
    assert state_of(handle) == state


def test_a_workflow_with_a_final_undo_may_return_anything_that_is_ignored(app, broker):
    calls = []
    tidy = app.task(name="tidy")(lambda: calls.append("tidy"))

    @app.workflow(keep_result=False)
    def order() -> Receipt:
        taskq.undo(tidy.spec(), always=True)
        return Receipt()

    handle = order.submit()
    broker.run(app, replay=True)
    assert state_of(handle) == "COMPLETED"
    assert calls == ["tidy"]


def test_an_ignored_result_that_cannot_be_encoded_fails_no_direct_call(app, broker):
    charge = app.task(name="charge", keep_result=False)(make_receipt)

    @app.workflow
    def order():
        return [charge.submit().result()]

    handle = order.submit()
    broker.run(app)
    assert handle.result(timeout=0) == [None]
    assert order() == [None]


PROGRAM = """
app = taskq.App(queue=os.environ["Q"])

@app.task(name="plain")
def plain():
    return object()

@app.task(name="coroutine")
async def coroutine():
    return object()
"""


@pytest.mark.slow
@pytest.mark.parametrize("executor", ["process", "thread"])
def test_every_executor_ignores_the_result(lab, executor):
    lab.write(shop=PROGRAM)
    lab.work("shop:app", "--executor", executor, "--concurrency", "1")
    assert lab.result("plain", keep_result=False) is None
    assert lab.result("coroutine", keep_result=False) is None
    with pytest.raises(TypeError, match="could not be stored whole"):
        lab.result("plain")
