"""Every way to submit a task by name gives it the options of its published function."""

import asyncio
import json
import sqlite3
from contextlib import closing

import pytest

import taskq
from taskq import TaskSpec, outbox
from taskq.cli.main import run
from taskq.limits import HEADER_COUNT_MAX, HIDE_ARGS_HEADER, MARK_HEADER
from taskq.outbox.delivery import Delivery, Fate
from taskq.outbox.table import Row


def payload(order):
    return json.dumps({"args": [order]}).encode()


def spec(order):
    return TaskSpec(queue="billing", name="charge", payload=payload(order))


def by_app(shop, _broker, order):
    shop.submit("charge", order)


def by_async_app(shop, _broker, order):
    asyncio.run(shop.submit_async("charge", order=order))


def by_app_batch(shop, _broker, order):
    shop.submit_many([shop.by_name("charge").spec(order)])


def by_client(shop, _broker, order):
    shop.client.submit("billing", payload(order), name="charge")


def by_async_client(_shop, broker, order):
    async def submit():
        async with broker.async_client() as client:
            await client.submit("billing", payload(order), name="charge")

    asyncio.run(submit())


def by_spec(shop, _broker, order):
    shop.client.submit_spec(spec(order))


def by_mapping(shop, _broker, order):
    shop.client.submit_many([{"queue": "billing", "name": "charge", "payload": payload(order)}])


def by_atomic_batch(shop, _broker, order):
    shop.client.submit_atomic([spec(order)])


def by_pipeline(shop, _broker, order):
    with shop.pipeline():
        shop.submit("charge", order)


def by_command_line(_shop, broker, order):
    assert (
        run(["submit", "billing", "charge", "--json-args", f"[{order}]", "--url", broker.url]) == 0
    )


def by_schedule(shop, _broker, order):
    shop.client.schedules.put("monthly", spec(order), every=3600).trigger()


def by_schedule_of_command_line(shop, broker, order):
    flags = ["--json-args", f"[{order}]", "--every", "1h", "--url", broker.url]
    assert run(["schedules", "put", "monthly", "billing", "charge", *flags]) == 0
    shop.client.schedules["monthly"].trigger()


def by_outbox(shop, broker, order):
    outcome, _handle = deliver(broker, shop.by_name("charge").spec(order))
    assert outcome.fate is Fate.SENT


def deliver(broker, task):
    """Adds a task to an outbox, and sends its row. Returns the row's outcome and the handle."""
    with closing(sqlite3.connect(":memory:")) as database:
        outbox.create_table(database)
        database.commit()
        database.execute("BEGIN")
        handle = outbox.add(database, task)
        subject, body = database.execute("SELECT subject, body FROM taskq_outbox").fetchone()

    async def send():
        async with broker.async_client() as client:
            delivery = Delivery(client.channel)
            await delivery.send([Row(1, subject, "", "", age=0.0, is_held=False, body=body)])
            return delivery.outcomes[1]

    return asyncio.run(send()), handle


def by_child(shop, broker, order):
    @shop.workflow(name=f"checkout-{len(shop.tasks)}", queue="shop")
    def checkout():
        shop.submit("charge", order)

    checkout.submit()
    broker.run(shop, replay=True)


def by_gather(shop, broker, order):
    @shop.workflow(name=f"checkout-{len(shop.tasks)}", queue="shop")
    def checkout():
        taskq.gather("charges", [shop.by_name("charge").spec(order)])

    checkout.submit()
    broker.run(shop)


def by_graph(shop, broker, order):
    graph = shop.graph(queue="shop")
    graph.add(shop.by_name("charge").spec(order))
    graph.submit()
    broker.run(shop)


def by_graph_in_json(shop, broker, order):
    plan = {"kwargs": {"parts": [{"name": "charge", "queue": "billing", "args": [order]}]}}
    shop.client.submit("shop", json.dumps(plan).encode(), name="taskq.graph")
    broker.run(shop)


WAYS = [way for name, way in list(globals().items()) if name.startswith("by_")]


@pytest.fixture
def shop(broker):
    """Overrides the fixture, with an app whose workers serve only the queue "shop"."""
    with taskq.App(broker.url, queue="billing") as app:
        app.task(name="own", queue="shop")(lambda: None)
        yield app


@pytest.mark.parametrize("submit", WAYS)
@pytest.mark.usefixtures("charge")
def test_a_task_that_is_submitted_by_name_has_its_functions_options(submit, shop, broker):
    submit(shop, broker, 17)
    submit(shop, broker, 17)

    (task,) = shop.client.tasks(name="charge")
    assert task.max_retries == 0
    assert HIDE_ARGS_HEADER in task.headers
    assert MARK_HEADER not in task.headers


def test_a_submit_by_name_joins_the_task_of_a_submit_from_the_app(shop, charge):
    first = charge.submit(order=17)

    assert shop.submit("charge", 17).id == first.id


def test_a_pipelined_handle_has_the_id_of_the_task_that_it_joins(shop, charge):
    first = charge.submit(17)

    with shop.pipeline():
        assert shop.submit("charge", 17).id == first.id


def test_the_handle_of_an_outbox_row_follows_the_task_that_it_joins(shop, broker, billing, charge):
    charge.submit(17)
    _outcome, handle = deliver(broker, shop.by_name("charge").spec(17))
    broker.run(billing)

    assert handle.result(timeout=0) == 17


def test_a_signal_starts_its_workflow_with_the_published_options(shop, broker, billing):
    billing.workflow(name="cart", max_retries=1)(lambda: None)
    broker.run(billing)

    taskq.Signal("added").send(shop.by_name("cart").options(unique="ann").spec(), start=True)

    (cart,) = shop.client.tasks(name="cart")
    assert cart.max_retries == 1


def test_an_undo_takes_the_options_of_its_function_but_no_key(shop, broker, billing):
    refund = billing.task(name="refund", max_retries=7, unique=True, lane=lambda order: order)(
        lambda order: None
    )
    broker.run(billing)
    refund.submit(17)

    @shop.workflow(name="checkout", queue="shop")
    def checkout():
        taskq.undo(shop.by_name("refund").spec(17))
        raise taskq.NoRetry("sold out")

    checkout.submit()
    broker.run(shop)

    assert [task.max_retries for task in shop.client.tasks(name="refund")] == [7, 7]


def test_a_misspelt_lane_refuses_a_submit_but_not_a_stored_undo(shop, broker, billing):
    billing.task(name="refund", lane="custmer")(lambda customer, **details: None)
    broker.run(billing)
    with pytest.raises(taskq.InvalidRequest, match="no argument 'custmer'"):
        shop.by_name("refund").submit("ann")

    @shop.workflow(name="checkout", queue="shop")
    def checkout():
        taskq.undo(shop.by_name("refund").spec("ann"))
        raise taskq.NoRetry("sold out")

    checkout.submit()
    broker.run(shop)

    assert len(list(shop.client.tasks(name="refund"))) == 1


def test_a_part_whose_result_is_needed_keeps_it_despite_its_function(shop, broker, billing):
    billing.task(name="price", keep_result=False)(lambda: 17)
    billing.task(name="double")(lambda price: 2 * price)
    broker.run(billing)
    chain = taskq.chain(shop.by_name("price").spec(), shop.by_name("double")).submit()

    broker.run(billing)

    assert chain.result(timeout=0) == 34


def test_the_mark_of_a_part_is_not_in_the_unique_key_of_its_graph(shop):
    graph = shop.graph(queue="shop")
    graph.add(shop.by_name("refund").spec(17))

    spec = graph.options(unique=True).spec()

    assert MARK_HEADER.encode() in spec.payload
    assert spec.unique == (
        'taskq.graph(parts=[{"args":[17],"name":"refund","queue":"billing"}], result=null)'
    )


def test_a_part_from_the_app_keeps_the_defaults_that_its_caller_has_chosen(broker, billing, charge):
    graph = billing.graph()
    graph.add(charge.options(unique=None).spec(17))
    graph.add(charge.options(unique=None).spec(17))
    graph.submit()

    broker.run(billing)

    assert len(list(billing.client.tasks(name="charge"))) == 2


@pytest.fixture
def _computed_key(broker, billing):
    billing.task(name="charge", unique=lambda order: order)(lambda order: None)
    broker.run(billing)


@pytest.mark.usefixtures("_computed_key")
@pytest.mark.parametrize("submit", [by_app_batch, by_mapping, by_pipeline])
def test_a_batch_reports_a_task_whose_key_cannot_be_computed(submit, shop, broker):
    with pytest.raises(taskq.PipelineFailed) as raised:
        submit(shop, broker, 17)

    (failure,) = raised.value.failures
    assert isinstance(failure.error, taskq.InvalidRequest)
    assert list(shop.client.tasks()) == []


@pytest.mark.usefixtures("_computed_key")
def test_the_relay_refuses_a_row_whose_key_cannot_be_computed(shop, broker):
    outcome, _handle = deliver(broker, shop.by_name("charge").spec(17))

    assert outcome.fate is Fate.REFUSED


@pytest.mark.usefixtures("_computed_key")
@pytest.mark.parametrize("submit", [by_child, by_gather])
def test_a_workflow_fails_if_the_key_of_its_child_cannot_be_computed(submit, shop, broker):
    submit(shop, broker, 17)

    (checkout,) = shop.client.tasks()
    assert checkout.state is taskq.TaskState.DEAD
    assert "unique" in checkout.reason


def with_headers(shop, count):
    headers = {f"own-{number}": "" for number in range(count)}
    return shop.by_name("resize").options(headers=headers).s()


@pytest.fixture
def _resize(broker, billing):
    billing.task(name="resize", max_retries=0)(lambda: None)
    broker.run(billing)


@pytest.mark.usefixtures("_resize")
def test_a_task_with_the_most_headers_needs_no_mark_if_its_function_is_published(shop):
    handle = shop.client.submit_spec(with_headers(shop, HEADER_COUNT_MAX))

    assert handle.status().max_retries == 0


@pytest.mark.usefixtures("_resize")
def test_an_outbox_row_whose_last_header_is_the_mark_gets_the_options(shop, broker):
    _outcome, handle = deliver(broker, with_headers(shop, HEADER_COUNT_MAX - 1))

    assert handle.status().max_retries == 0


def test_a_task_without_space_for_its_mark_is_refused(shop):
    fitting = shop.client.submit_spec(with_headers(shop, HEADER_COUNT_MAX - 1))
    assert MARK_HEADER in fitting.status().headers

    with pytest.raises(taskq.InvalidRequest, match=MARK_HEADER):
        shop.client.submit_spec(with_headers(shop, HEADER_COUNT_MAX))


def test_a_schedule_without_space_for_its_mark_is_refused(shop):
    fitting = shop.schedules.put("fitting", with_headers(shop, 29), every=3600)
    assert MARK_HEADER in fitting.trigger().status().headers

    with pytest.raises(taskq.InvalidRequest, match=MARK_HEADER):
        shop.schedules.put("full", with_headers(shop, 30), every=3600)


def test_a_workflow_fails_if_its_child_has_no_space_for_its_mark(shop, broker):
    @shop.workflow(name="album", queue="shop")
    def album():
        taskq.gather("sizes", [with_headers(shop, HEADER_COUNT_MAX)])

    handle = album.submit()
    broker.run(shop)

    assert handle.status().state is taskq.TaskState.DEAD
    assert MARK_HEADER in handle.status().reason


@pytest.mark.usefixtures("charge")
def test_flags_override_the_published_options(shop, broker):
    command = ["submit", "billing", "charge", "--json-args", "[17]", "--url", broker.url]

    run([*command, "--max-retries", "3", "--unique", ""])
    run([*command, "--max-retries", "3", "--unique", ""])

    assert [task.max_retries for task in shop.client.tasks()] == [3, 3]
