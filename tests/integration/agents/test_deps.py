"""A replay stops instead of losing what a tool has changed in `deps`."""

import queue
import threading
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

import httpx
import pydantic
import pytest

import taskq
from tests.integration.workflows.conftest import error_of
from tests.waiting import until_async

pytestmark = pytest.mark.lengthy

go = taskq.Signal("go")


@dataclass
class Case:
    order: Any = None
    _cache: dict = field(default_factory=dict)


class Customer(pydantic.BaseModel):
    name: str = "Ann"


class Plain:
    order = None

    @cached_property
    def total(self):
        return 5


def client():
    response = httpx.Response(200, headers={"set-cookie": "a=b"})
    return httpx.Client(transport=httpx.MockTransport(lambda request: response))


def cyclic():
    case = Case()
    case.order = [case, float("nan")]
    return case


# The deps, what a tool does with them, and the recorded name.
CASES = {
    "dict": (dict, lambda deps: deps.update(secret=1), "deps"),
    "list": (lambda: [1], list.pop, "deps"),
    "append": (lambda: Case([]), lambda deps: deps.order.append(1), "deps.order"),
    "set": (lambda: Case(set()), lambda deps: deps.order.add("secret"), "deps.order"),
    "nested": (
        lambda: Case(Case()),
        lambda deps: setattr(deps.order, "order", 1),
        "deps.order.order",
    ),
    "model": (Customer, lambda deps: setattr(deps, "name", "secret"), "deps.name"),
    "plain": (Plain, lambda deps: setattr(deps, "order", Plain()), "deps"),
    "mixed": (lambda: [client()], lambda deps: deps.append(1), "deps"),
    "equal": (lambda: Case([1]), lambda deps: setattr(deps, "order", [1]), None),
    "client": (lambda: Case(client()), lambda deps: deps.order.get("http://127.0.0.1"), None),
    "lazy client": (Case, lambda deps: setattr(deps, "order", client()), None),
    "lock": (lambda: Case(threading.Lock()), lambda deps: deps.order.acquire(), None),
    "pool": (lambda: Case(queue.Queue()), lambda deps: deps.order.put(1), None),
    "list of clients": (lambda: Case([client()]), lambda deps: deps.order.pop(), None),
    "private": (Case, lambda deps: deps._cache.update(a=1), None),
    "cached": (Plain, lambda deps: deps.total, None),
    "cyclic": (cyclic, id, None),
    "large": (lambda: list(range(10_000)), len, None),
}


@pytest.mark.usefixtures("ai")
@pytest.mark.parametrize("case", CASES)
def test_only_changes_of_data_are_recorded(case):
    from taskq.contrib.pydantic_ai.deps import DepsWatch

    make_deps, use, name = CASES[case]
    deps = make_deps()
    watch = DepsWatch(deps)
    use(deps)
    assert watch.changed() == ({name} if name else set())


@dataclass
class Shop:
    cart: list = field(default_factory=list)
    prices: dict = field(default_factory=dict)


@dataclass
class ShopWithPrivateCache:
    cart: list = field(default_factory=list)
    _prices: dict = field(default_factory=dict)


@dataclass
class ShopWithoutCart:
    _prices: dict = field(default_factory=dict)


class Seller:
    """A workflow whose agent calls the tool `add`, waits for a signal, and then calls `order`."""

    def __init__(self, ai, app, broker, make_deps, change, *, is_async=True):
        self.make_deps = make_deps
        self.effects = []
        self._app = app
        self._broker = broker
        script = ai.Script([("add", {"item": "tea"})], [("confirm", {})], [("order", {})], "Done.")
        agent = ai.agent(script)

        @agent.tool
        def add(context: ai.RunContext[Any], item: str) -> str:
            self.effects.append("add")
            change(context.deps)
            return item

        @agent.tool_plain(durable=False)
        async def confirm() -> None:
            await go.wait_async() if is_async else go.wait()

        @agent.tool
        def order(context: ai.RunContext[Any]) -> None:
            parts = [part for message in context.messages for part in message.parts]
            results = [part for part in parts if part.part_kind == "tool-return"]
            items = [part.content for part in results if part.tool_name == "add"]
            self.effects.append(f"order {getattr(context.deps, 'cart', items)}")

        async def sell_async():
            return (await agent.run("Buy tea.", deps=self.make_deps())).output

        def sell():
            return agent.run_sync("Buy tea.", deps=self.make_deps()).output

        self.handle = app.workflow(name="sell")(sell_async if is_async else sell).submit()
        broker.run(app)

    def wake(self):
        go.send(self.handle)
        self._broker.run(self._app)

    def redrive_with(self, make_deps):
        self.make_deps = make_deps
        self._app.client.redrive([self.handle.id])
        self._broker.run(self._app)


@pytest.mark.parametrize("is_async", [False, True])
def test_a_lost_change_stops_the_replay_until_its_field_is_gone(ai, app, broker, is_async):
    def change(deps):
        deps.prices["tea"] = 3
        deps.cart.append("tea")

    seller = Seller(ai, app, broker, Shop, change, is_async=is_async)
    seller.wake()
    assert "'a: tool 1.1 add' changed in `deps.cart`" in error_of(seller.handle)
    assert f"`taskq dead redrive {seller.handle.id}`" in seller.handle.status().reason

    seller.redrive_with(ShopWithPrivateCache)
    assert "`deps.cart`" in error_of(seller.handle)

    seller.redrive_with(ShopWithoutCart)
    assert seller.handle.result(timeout=0) == "Done."
    assert seller.effects == ["add", "order ['tea']"]


@pytest.mark.parametrize(
    ("make_deps", "change"),
    [
        (dict, lambda deps: deps.update(secret="tea")),
        (Plain, lambda deps: setattr(deps, "item", "tea")),
    ],
    ids=["key", "attribute"],
)
def test_a_lost_addition_stops_the_replay_until_deps_is_a_dataclass(
    ai, app, broker, make_deps, change
):
    seller = Seller(ai, app, broker, make_deps, change)
    seller.wake()
    assert "Pass a dataclass" in error_of(seller.handle)
    assert "secret" not in error_of(seller.handle)

    seller.redrive_with(ShopWithoutCart)
    assert seller.effects == ["add", "order ['tea']"]


def test_a_tool_that_rejects_its_call_has_its_change_recorded(ai, app, broker):
    def change(deps):
        deps.cart.append("tea")
        raise ai.ModelRetry("No.")

    seller = Seller(ai, app, broker, Shop, change)
    seller.wake()
    assert "`deps.cart`" in error_of(seller.handle)


def test_a_tool_that_fails_has_its_change_recorded(ai, app, broker):
    agent = ai.agent(ai.Script([("count", {})], "Done."), deps_type=Case)

    @agent.tool
    def count(context: ai.RunContext[Case]) -> None:
        context.deps.order += 1
        raise taskq.NoRetry("no space")

    @app.workflow
    async def answer():
        case = Case(0)
        with suppress(taskq.StepFailed):
            await agent.run("Hello", deps=case)
        await go.wait_async()
        return case.order

    handle = answer.submit()
    broker.run(app)
    go.send(handle)
    broker.run(app)
    assert "`deps.order`" in error_of(handle)


def test_a_change_does_no_harm_without_a_replay(ai, app, broker):
    agent = ai.agent(ai.Script([("count", {})], "Done."), deps_type=Case)

    @agent.tool
    def count(context: ai.RunContext[Case]) -> None:
        context.deps.order += 1

    @app.workflow
    async def answer():
        case = Case(0)
        await agent.run("Hello", deps=case)
        return case.order

    handle = answer.submit()
    broker.run(app)
    assert handle.result(timeout=0) == 1


def test_a_change_by_the_workflow_beside_a_running_tool_is_not_lost(ai, app, broker):
    agent = ai.agent(ai.Script([("look", {}), ("count", {})], "Done."), deps_type=Case)
    is_looking = threading.Event()

    @agent.tool
    async def look(context: ai.RunContext[Case]) -> None:
        is_looking.set()
        await until_async(lambda: context.deps.order == 1)

    @agent.tool(durable=False)
    async def count(context: ai.RunContext[Case]) -> None:
        await taskq.step_async("await the other tool", is_looking.wait, 30)
        context.deps.order += 1

    @app.workflow
    async def answer():
        case = Case(0)
        await agent.run("Hello", deps=case)
        await go.wait_async()
        return case.order

    handle = answer.submit()
    broker.run(app)
    go.send(handle)
    broker.run(app)
    assert handle.result(timeout=0) == 1
