"""Which options a submit by name takes from the published function, and how they are looked up."""

import asyncio
import base64
import copy
import dataclasses
from datetime import date, timedelta

import pytest

import taskq
from taskq import TaskSpec
from taskq.client.pipeline import PipelineSender
from taskq.client.submitting import lookups
from taskq.commands import SubmitTask
from taskq.limits import MARK_HEADER
from taskq.messages.catalogue import GetFunction
from taskq.messages.flow import Enqueue

KEY = base64.urlsafe_b64encode(bytes(range(32))).decode()
ALL_OPTIONS = {
    "priority": "high",
    "ttl": 60,
    "run_timeout": timedelta(minutes=1),
    "max_retries": 1,
    "backoff": 7,
    "backoff_max": 70,
    "keep_result": False,
    "unique": True,
    "unique_for": 60,
    "lane": "customer",
    "lane_concurrency": 2,
    "lane_rate": "5/s",
    "limits": ["bank"],
    "until_end": True,
    "tags": ["day", "team:billing"],
    "keep_args": True,
    "total_timeout": 600,
}


def last_task(requests):
    """Returns the last submitted task without its id."""
    submit = next(sent for sent in reversed(requests) if type(sent) in (SubmitTask, Enqueue))
    task = submit.tasks[0] if type(submit) is Enqueue else submit
    return task._replace(id=None)


def lookup_count(requests):
    return sum(type(request) is GetFunction for request in requests)


@pytest.mark.parametrize(
    ("declared", "given"),
    [
        ({}, {}),
        ({}, {"priority": "low", "unique": "fixed"}),
        (ALL_OPTIONS, {}),
        (ALL_OPTIONS, {"priority": "normal", "max_retries": 3, "keep_result": True, "ttl": None}),
        (ALL_OPTIONS, {"timeout": None, "backoff": 1, "delay": 5, "headers": {"origin": "shop"}}),
        (ALL_OPTIONS, {"unique": None, "lane": None, "limits": None, "keep_args": False}),
        (ALL_OPTIONS, {"unique": "fixed", "lane": "ann", "tags": ["urgent"]}),
        (ALL_OPTIONS, {"on_conflict": "replace"}),
        ({"unique": ["customer"], "debounce": 5}, {}),
        ({"unique": ["customer"], "hide_args": True}, {}),
        ({"unique": ["customer"], "hide_args": True}, {"hide_args": False}),
        ({"unique": ["customer"]}, {"hide_args": True}),
        ({"unique": lambda customer: customer, "unique_for": 9}, {"unique": "fixed"}),
        ({"at_most_once": True}, {}),
        ({"at_most_once": True}, {"max_retries": 3}),
        ({"at_most_once": True}, {"at_most_once": False}),
    ],
)
def test_a_submit_by_name_equals_the_submit_from_the_app(
    declared, given, broker, billing, shop, requests
):
    @billing.task(name="bill", **declared)
    def bill(customer: str, day: date, currency: str = "EUR"): ...

    broker.run(billing)
    billing.limits.put("bank", concurrency=1)
    bill.options(**given).submit("ann", date(2027, 1, 31))
    from_app = last_task(requests)

    shop.by_name("bill").options(**given).submit("ann", "2027-01-31")

    assert last_task(requests) == from_app


@pytest.mark.parametrize("copied", [copy.copy, copy.deepcopy])
@pytest.mark.usefixtures("charge")
def test_a_spec_remembers_that_it_was_given_a_default(copied, shop):
    spec = TaskSpec(queue="billing", name="charge", max_retries=3, unique=None)

    assert shop.client.submit_spec(copied(spec)).status().max_retries == 3


@pytest.mark.usefixtures("charge")
def test_a_replaced_spec_still_takes_the_options_that_it_does_not_set(shop):
    spec = dataclasses.replace(shop.by_name("charge").spec(17), priority="high")

    status = shop.client.submit_spec(spec).status()

    assert status.priority == 255
    assert status.max_retries == 0


@pytest.mark.parametrize("unique", [["order"], True])
def test_a_caller_may_pass_arguments_that_the_workers_do_not_know(unique, broker, billing, shop):
    billing.task(name="charge", unique=unique)(lambda order: None)
    broker.run(billing)

    first = shop.submit("charge", 17, coupon="spring")

    assert shop.submit("charge", 17, coupon="spring").id == first.id
    assert shop.submit("charge", 18, coupon="spring").id != first.id


@pytest.mark.parametrize(
    ("declared", "kwargs", "option"),
    [
        ({"unique": lambda amount: amount}, {"amount": 1}, "unique"),
        ({"lane": lambda amount: amount}, {"amount": 1}, "lane"),
        ({"unique": ["amount"]}, {"amount": 1.5}, "unique"),
        ({"unique": ["amount"]}, {"renamed": 1}, "unique"),
    ],
)
def test_a_key_that_cannot_be_computed_must_be_given(
    declared, kwargs, option, broker, billing, shop
):
    billing.task(name="pay", **declared)(lambda amount: None)
    broker.run(billing)

    with pytest.raises(taskq.InvalidRequest, match=option):
        shop.submit("pay", **kwargs)
    shop.by_name("pay").options(**{option: "given"}).submit(**kwargs)
    shop.by_name("pay").options(**{option: None}).submit(**kwargs)

    assert len(list(shop.client.tasks())) == 2


def test_an_encrypted_function_needs_its_key_given_and_shows_no_argument(broker, requests):
    pytest.importorskip("cryptography")
    codec = taskq.Encrypted([KEY])
    with taskq.App(broker.url, codec=codec) as billing, taskq.App(broker.url, codec=codec) as shop:
        billing.task(name="pay", unique=True, max_retries=0, tags=["team:a"])(lambda card: card)
        broker.run(billing)

        with pytest.raises(taskq.InvalidRequest, match="unique"):
            shop.submit("pay", "0815")
        handle = shop.by_name("pay").options(unique="given").submit("0815")

        assert last_task(requests).max_retries == 0
        assert last_task(requests).terms == {"unique": "given", "tags": "team:a"}
        broker.run(billing)
        assert handle.result(timeout=0) == "0815"


def in_batch(client, specs):
    return client.submit_many(specs)


def in_pipeline(client, specs):
    with client.pipeline():
        return [client.submit_spec(spec) for spec in specs]


@pytest.mark.parametrize("submit", [in_batch, in_pipeline])
@pytest.mark.usefixtures("clock")
def test_each_task_of_a_series_gets_the_options_that_it_does_not_set(submit, broker, billing, shop):
    billing.task(name="charge", max_retries=0)(lambda order: None)
    billing.task(name="refund", max_retries=7)(lambda order: None)
    broker.run(billing)
    charge = shop.by_name("charge")
    specs = [
        charge.spec(1),
        charge.spec(2),
        shop.by_name("refund").spec(3),
        charge.options(max_retries=3).spec(4),
        charge.options(max_retries=5).spec(5),
        charge.options(max_retries=6).spec(6),
        charge.spec(7),
    ]
    submit(shop.client, specs)  # Fills the cache, so that a pipeline takes its other path.

    statuses = [handle.status() for handle in submit(shop.client, specs)]

    assert [status.max_retries for status in statuses] == [0, 0, 7, 3, 5, 6, 0]
    assert len({status.id for status in statuses}) == len(specs)


@pytest.mark.parametrize("submit", [in_batch, in_pipeline])
@pytest.mark.usefixtures("charge", "clock")
def test_each_task_of_a_series_gets_the_key_of_its_own_arguments(submit, shop):
    existing = shop.submit("charge", 17)
    specs = [shop.by_name("charge").spec(order) for order in (18, 17)]

    new, joined = submit(shop.client, specs)

    assert new.id != existing.id
    assert joined.id == existing.id


def test_a_spec_is_built_without_any_request(shop, requests):
    shop.by_name("charge").spec(17)
    shop.periodic(shop.by_name("charge").s(17), every=60)

    assert requests == []


def test_a_submit_from_the_app_needs_no_lookup(charge, requests):
    charge.submit(17)

    assert lookup_count(requests) == 0


@pytest.mark.usefixtures("charge")
def test_concurrent_submits_share_one_lookup(broker, requests):
    async def submit():
        async with broker.async_client() as client:
            submits = [client.submit("billing", name="charge", unique=None) for _ in range(50)]
            await asyncio.gather(*submits)

    asyncio.run(submit())

    assert lookup_count(requests) == 1


class Clock:
    """Replaces the module `time` in `lookups`, so that cached results expire only on request."""

    def __init__(self):
        self.now = 0.0

    def monotonic(self):
        return self.now


@pytest.fixture
def clock(monkeypatch):
    still = Clock()
    monkeypatch.setattr(lookups, "time", still)
    return still


def test_the_options_of_a_deploy_apply_once_the_cache_has_expired(broker, billing, shop, clock):
    billing.task(name="charge", max_retries=1)(lambda: None)
    broker.run(billing)
    shop.submit("charge")
    del billing._tasks["charge"]
    billing.task(name="charge", max_retries=2)(lambda: None)

    assert shop.submit("charge").status().max_retries == 1
    clock.now += lookups.CACHE_SECS
    assert shop.submit("charge").status().max_retries == 2


def test_an_open_pipeline_gets_the_options_of_a_deploy(broker, billing, shop, clock):
    billing.task(name="charge", max_retries=1)(lambda: None)
    broker.run(billing)
    shop.submit("charge")

    with shop.pipeline():
        assert shop.submit("charge").status().max_retries == 1
        del billing._tasks["charge"]
        billing.task(name="charge", max_retries=2)(lambda: None)
        clock.now += lookups.CACHE_SECS

        assert shop.submit("charge").status().max_retries == 2  # This one needs a lookup.
        assert shop.submit("charge").status().max_retries == 2


@pytest.mark.usefixtures("clock")
def test_the_id_of_a_marked_task_in_a_pipeline_is_known_without_an_answer(shop, monkeypatch):
    shop.submit("resize")

    with shop.pipeline(), monkeypatch.context() as patches:
        patches.setattr(PipelineSender, "wait", lambda *_: pytest.fail("the caller has waited"))
        task_id = shop.submit("resize").id

    assert MARK_HEADER in shop.client.status(task_id).headers


def test_a_missing_function_is_cached_only_briefly(broker, billing, shop, clock, requests):
    billing.task(name="other")(lambda: None)
    broker.run(billing)
    for _ in range(20):
        shop.submit("charge")
    assert lookup_count(requests) == 1

    billing.task(name="charge", max_retries=1)(lambda: None)
    clock.now += lookups.MISS_SECS

    assert shop.submit("charge").status().max_retries == 1


def test_a_task_is_marked_although_a_worker_that_does_not_publish_has_run_its_name(broker, clock):
    client = broker.client()
    client.submit("images", name="resize")
    session = client.worker()
    (task,) = session.claim(["images"])
    session.complete(task, b"")
    clock.now += lookups.CACHE_SECS

    assert MARK_HEADER in client.submit("images", name="resize").status().headers
