"""Common patterns of workflows that others talk to, on a real node with pool processes."""

import runpy
from contextlib import closing
from types import SimpleNamespace

import pytest

from tests.integration.app.lab import Lab
from tests.nodes import serving_node

pytestmark = pytest.mark.slow

PATTERNS = """
app = taskq.App(URL)

# An entity.
changed = taskq.Signal("changed", int, answer=int)

@app.workflow(name="account", unique=["name"])
def account(name: str, balance: int = 0) -> None:
    for count, amount in enumerate(changed.each(), 1):
        changed.answer(balance := balance + amount)
        if count == 5:
            taskq.restart(name, balance)

# A query.
text, go_on = taskq.Value("text", str), taskq.Signal("go on")

@app.workflow(name="greeting")
def greeting() -> None:
    text.set("hello")
    go_on.wait()
    text.set("goodbye")

# An update with a check.
added = taskq.Signal("added", int, answer=int | str)

@app.workflow(name="cart", unique=["user"])
def cart(user: str) -> int:
    total = 0
    for price in added.each(idle=3600):
        added.answer("negative" if price < 0 else (total := total + price))
    return total

# Several kinds of signal.
named, left = taskq.Signal("name", str), taskq.Signal("quit")

@app.workflow(name="greeter")
def greeter() -> list[str]:
    names = []
    for signal, name in taskq.each(named, left):
        if signal is left:
            return names
        names.append(name)
"""


def started(lab, url):
    lab.write(shop=PATTERNS.replace("URL", repr(url)))
    lab.work("shop:app", "--executor=process", "--concurrency=2")
    return SimpleNamespace(**runpy.run_path(str(lab.folder / "shop.py")))


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    folder = tmp_path_factory.mktemp("patterns")
    with serving_node(folder / "node") as node, closing(Lab(folder, node.url)) as lab:
        module = started(lab, node.url)
        with module.app:
            yield module


def test_an_entity(shop):
    ann = shop.account.spec("ann")
    balances = [shop.changed.ask(ann, one, start=True, timeout=30) for one in range(1, 13)]
    assert balances == [one * (one + 1) // 2 for one in range(1, 13)]


def test_a_query(shop):
    handle = shop.greeting.submit()
    texts = shop.text.watch(handle, timeout=30)
    assert next(texts) == "hello"
    shop.go_on.send(handle)
    assert list(texts) == ["goodbye"]


def test_an_update(shop):
    ann = shop.cart.spec("ann")
    answers = [shop.added.ask(ann, price, start=True, timeout=30) for price in (3, -1, 4)]
    assert answers == [3, "negative", 7]


def test_several_kinds_of_signal(shop):
    handle = shop.greeter.submit()
    for name in "abcd":
        shop.named.send(handle, name)
    shop.left.send(handle)
    assert handle.result(timeout=30) == list("abcd")
