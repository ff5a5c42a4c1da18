"""A deploy while workflows sleep."""

import taskq
from tests.integration.workflows.conftest import deploy, error_of, state_of
from tests.integration.workflows.pitfalls.conftest import LATER, go


def test_steps_in_another_order_keep_their_results_and_a_sleeper_can_be_cancelled(app, work):
    @app.workflow(name="order")
    def old():
        values = [taskq.step("a", str, "old a"), taskq.step("b", str, "old b")]
        go.wait()
        return values

    woken, forced = old.submit(), old.submit()
    work()

    @deploy(app, "order")
    def new():
        b, a = taskq.step("b", str, "new b"), taskq.step("a", str, "new a")
        go.wait()
        return [a, b]

    forced.cancel(force=True)
    assert state_of(forced) == "CANCELLED"  # no worker has run since
    go.send(woken)
    work()
    assert woken.result(0) == ["old a", "old b"]


def test_sleepers_wake_after_any_deploy_or_say_that_their_name_is_unknown(app, broker):
    kept = app.workflow(name="kept")(lambda: taskq.sleep("nap", 60)).submit()
    gone = app.workflow(name="gone")(lambda: taskq.sleep("nap", 60)).submit()
    broker.run(app)
    with taskq.App(broker.url, version=2) as deployed:

        @deployed.workflow(name="kept")
        def rewritten():
            taskq.sleep("nap", 60)
            return "new code"

        broker.advance(60)
        broker.run(deployed)
        assert kept.result(0) == "new code"
        assert gone.status().waits.unknown_releases == 1
        for _ in range(10):
            broker.advance(LATER)
            broker.run(deployed)
    assert "gone" in error_of(gone)
    assert "know" in error_of(gone)


def test_old_and_new_code_run_side_by_side_under_two_names(app, work):
    @app.workflow(name="order")
    def old():
        price = taskq.step("price", int, 10)
        go.wait()
        return price

    begun = old.submit()
    work()

    @app.workflow(name="order.2")
    def new():
        price = taskq.step("price", lambda: {"net": 10, "tax": 2})
        go.wait()
        return price

    handles = begun, new.submit()
    for handle in handles:
        work()
        go.send(handle)
    work()
    assert [one.result(0) for one in handles] == [10, {"net": 10, "tax": 2}]
