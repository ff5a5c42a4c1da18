"""A redrive after a total timeout repeats the work that was stopped, and keeps the rest."""

import asyncio
from collections import Counter
from uuid import uuid4

import pytest
from click.testing import CliRunner

import taskq
from taskq.cli.main import cli
from tests.integration.workflows.conftest import error_of, state_of

LIMIT = 60
DAY = 86_400


class Shop:
    """An app whose task `do` waits for as long as the name of its work is in `down`."""

    def __init__(self, app, broker, work):
        self.app = app
        self.done = Counter()
        self.keys = {}
        self.down = {"mail", "ship"}
        self._broker = broker
        self._work = work

        @app.task(name="do", at_most_once=True)
        def do(name):
            self.keys.setdefault(name, set()).add(taskq.current_task().idempotency_key)
            if name in self.down:
                raise taskq.Retry(after=DAY)
            self.note(name)

        self.do = do

    def note(self, name):
        self.done[name] += 1

    def sit_out_outage(self):
        """Runs the tasks before and after `LIMIT` seconds, and then ends the outage."""
        self._work()
        self._broker.advance(LIMIT)
        self._work()
        self.down.clear()

    def time_out(self, workflow):
        """Submits a workflow, lets it time out, and ends the outage. Returns its handle."""
        handle = workflow.options(total_timeout=LIMIT).submit()
        self.sit_out_outage()
        assert error_of(handle).startswith("total_timeout")
        return handle

    def redrive(self, *words):
        """Runs `taskq dead redrive`, and then the tasks. Returns the command's result."""
        runner = CliRunner(env={"TASKQ_URL": self._broker.url, "COLUMNS": "400"})
        result = runner.invoke(cli, ["dead", "redrive", *map(str, words)])
        self._work()
        return result

    def assert_completed(self, handle, names):
        """Checks that each of these pieces of work was done once, and no dead letter is left."""
        assert state_of(handle) == "COMPLETED"
        assert self.done == Counter(names.split())
        assert list(self.app.client.dead()) == []


@pytest.fixture
def shop(app, broker, work):
    return Shop(app, broker, work)


@pytest.fixture
def order(app, shop):
    @app.workflow
    def order():
        taskq.step("charge", shop.note, "charge")
        shop.do.submit("mail")
        shop.do.submit("ship").result()

    return order


@pytest.fixture
def order_with_handler(app, shop):
    @app.workflow
    def order_with_handler():
        taskq.step("charge", shop.note, "charge")
        shop.do.options(step="mail").submit("mail")
        try:
            shop.do.options(step="ship").submit("ship").result()
        except taskq.CancelRequested:
            taskq.step("apologize", shop.note, "apologize")
            raise

    return order_with_handler


def test_children_run_again_with_their_keys_whether_awaited_or_not(shop, order):
    handle = shop.time_out(order)
    result = shop.redrive(handle.id)
    assert result.exit_code == 0
    assert result.stderr == ""
    shop.assert_completed(handle, "charge mail ship")
    assert len(shop.keys["ship"]) == 1


def test_a_gather_keeps_its_finished_children(app, shop):
    @app.workflow
    def payouts():
        taskq.gather("all", [shop.do.spec(name) for name in ("ann", "ship", "bob")])

    handle = shop.time_out(payouts)
    shop.redrive(handle.id)
    shop.assert_completed(handle, "ann ship bob")


@pytest.mark.parametrize("uses_group", [False, True], ids=["gather", "task group"])
def test_the_branches_of_a_coroutine_continue_where_they_were(app, shop, uses_group):
    async def branch(name):
        await taskq.step_async(f"pack {name}", shop.note, f"pack-{name}")
        await (await shop.do.options(step=name).submit_async(name))

    @app.workflow
    async def parcels():
        branches = [branch(name) for name in ("mail", "ann", "ship")]
        if not uses_group:
            await asyncio.gather(*branches)
            return
        async with asyncio.TaskGroup() as group:
            for coroutine in branches:
                group.create_task(coroutine)

    handle = shop.time_out(parcels)
    shop.redrive(handle.id)
    shop.assert_completed(handle, "pack-mail pack-ann pack-ship mail ann ship")


def test_a_graph_keeps_its_finished_parts_and_their_steps(shop, order):
    handle = shop.time_out(taskq.chain(shop.do.spec("first"), order.spec(), shop.do.spec("last")))
    shop.redrive(handle.id)
    shop.assert_completed(handle, "first charge mail ship last")


@pytest.mark.parametrize("by_id", [True, False], ids=["by id", "all"])
def test_nested_workflows_are_resumed_with_their_root(app, shop, order, by_id):
    @app.workflow
    def middle():
        order.submit().result()

    @app.workflow
    def root():
        middle.submit().result()

    handle = shop.time_out(root)
    assert shop.redrive(handle.id if by_id else "--all").exit_code == 0
    shop.assert_completed(handle, "charge mail ship")


def test_a_child_that_has_timed_out_by_itself_is_resumed_with_its_parent(app, shop, order):
    @app.workflow
    def parent():
        order.options(total_timeout=LIMIT / 2).submit().result()

    handle = parent.submit()
    shop.sit_out_outage()
    assert shop.redrive(handle.id).stderr == ""
    shop.assert_completed(handle, "charge mail ship")


def test_a_child_with_a_chosen_id_runs_again(app, shop):
    mail_id = uuid4()

    @app.workflow
    def order():
        shop.do.options(task_id=mail_id).submit("mail").result()

    handle = shop.time_out(order)
    shop.redrive(handle.id)
    shop.assert_completed(handle, "mail")


def test_a_step_that_was_retrying_runs_again(app, shop):
    def ship():
        if shop.down:
            raise ConnectionError("503")
        shop.note("ship")

    @app.workflow
    def order():
        taskq.step("charge", shop.note, "charge")
        taskq.step.options(backoff=DAY, backoff_max=DAY)("ship", ship)

    handle = shop.time_out(order)
    shop.redrive(handle.id)
    shop.assert_completed(handle, "charge ship")


def test_undos_that_a_commit_has_dropped_are_no_obstacle(app, shop):
    @app.workflow
    def order():
        taskq.undo(shop.do.spec("refund"))
        with taskq.commit():
            taskq.step("charge", shop.note, "charge")
        taskq.gather("all", [shop.do.spec("ann"), shop.do.spec("ship")])

    handle = shop.time_out(order)
    assert shop.redrive(handle.id).stderr == ""
    shop.assert_completed(handle, "charge ann ship")


def test_a_redrive_from_a_step_also_repeats_the_earlier_stopped_children(shop, order_with_handler):
    handle = shop.time_out(order_with_handler)
    refusal = shop.redrive(handle.id)
    assert refusal.exit_code == 1
    assert "stored errors" not in refusal.output
    shop.redrive(handle.id, "--from", "ship")
    shop.assert_completed(handle, "charge apologize mail ship")


def test_a_redrive_after_undos_repeats_a_stopped_child_from_before_the_commit(app, shop):
    @app.workflow
    def order():
        shop.do.options(step="mail").submit("mail")
        with taskq.commit():
            taskq.step("accept", shop.note, "accept")
        taskq.undo(shop.do.spec("cancel"))
        shop.do.options(step="ship").submit("ship").result()

    handle = shop.time_out(order)
    assert shop.redrive(handle.id).exit_code == 1
    shop.redrive(handle.id, "--from", "ship")
    shop.assert_completed(handle, "accept cancel mail ship")


def test_a_child_whose_handler_has_run_needs_its_own_redrive(app, shop, order_with_handler):
    @app.workflow
    def parent():
        order_with_handler.submit().result()

    handle = shop.time_out(parent)
    (child,) = app.client.tasks(name=order_with_handler.name)
    assert f"{child.id} --from ship" in shop.redrive(handle.id).output
    assert state_of(handle) == "DEAD"
    shop.redrive(child.id, "--from", "ship")
    shop.redrive(handle.id)
    shop.assert_completed(handle, "charge apologize mail ship")


def test_shielded_code_that_has_reacted_to_a_stopped_child_prevents_a_plain_redrive(app, shop):
    @app.workflow
    def order():
        shipment = shop.do.submit("ship")
        with taskq.shield():
            try:
                shipment.result()
            except taskq.TaskCancelled:
                taskq.step("refund", shop.note, "refund")
        taskq.step("close", shop.note, "close")

    handle = shop.time_out(order)
    assert "--from-start" in shop.redrive(handle.id).output
    assert shop.done == {"refund": 1}


def test_a_stopped_child_cannot_be_redriven_after_its_parent_has_completed(app, shop, order):
    @app.workflow(total_timeout=LIMIT)
    def parent():
        try:
            order.submit().result()
        except taskq.CancelRequested:
            taskq.step("refund", shop.note, "refund")

    handle = parent.submit()
    shop.sit_out_outage()
    assert state_of(handle) == "COMPLETED"
    assert "delete it" in shop.redrive("--all").output
    assert shop.done == {"charge": 1, "refund": 1}


def test_a_redrive_is_refused_until_the_children_have_stopped(app, shop, broker, work):
    @app.workflow
    def slow():
        with taskq.shield():
            taskq.sleep("settle", 2 * LIMIT)
        taskq.step("close", shop.note, "close")

    @app.workflow
    def parent():
        slow.submit().result()

    handle = shop.time_out(parent)
    assert "has not stopped yet" in shop.redrive(handle.id).output
    broker.advance(LIMIT)
    work()
    shop.redrive(handle.id)
    shop.assert_completed(handle, "close")
