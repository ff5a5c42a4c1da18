"""Starting, asking and values on the command line, with a broker in memory."""

import json
import re
import sys

import pytest

import taskq as library
from taskq.cli.submit import signal
from tests.integration.cli.in_memory.test_workflows import rows
from tests.integration.gateway.page.carts import IDLE_SECS, added, carts, paid, stage

APP = ("--app", f"{__name__}:app")
START = ("signal", *APP, "--start", "cart", "--json-args", '["ann"]', "added")
ASK = ("--ask", "--timeout", "0s", "--key")
also_encrypted = pytest.mark.parametrize("shop", [False, True], indirect=True)


@pytest.fixture
def shop(broker, request, monkeypatch):
    codec = library.Encrypted([library.Encrypted.create_key()])
    options = {"codec": codec} if getattr(request, "param", False) else {}
    with library.App(broker.url, queue="shop", **options) as app:
        monkeypatch.setattr(sys.modules[__name__], "app", app, raising=False)
        made = carts(app)
        made.work = lambda: broker.run(app)
        yield made


@also_encrypted
def test_a_checked_signal_must_fit_its_published_type(shop, taskq):
    assert "is not checked" in taskq(*START, "4", "--check").stderr
    sys.modules[__name__].app.sync_schedules(force=True)
    cart = json.loads(taskq(*START, "4", "--check", "--json").stdout)["id"]
    for words in (START, ("signal", *APP, cart, "added")):
        refused = taskq(*words, "--text", "tea", "--check")
        assert (refused.exit_code, "value: must be an integer" in refused.stderr) == (2, True)
    assert "tea" not in taskq("status", *APP, cart).stdout


@also_encrypted
def test_start_and_ask(shop, taskq, broker):
    cart = json.loads(taskq(*START, "4", "--json").stdout)["id"]
    for value in ("30", "0", '"tea"'):
        early = taskq(*START, value, *ASK, value)
        assert (early.exit_code, "ask again with --key" in early.stderr) == (5, True)
    shop.work()
    assert taskq(*START, "30", *ASK, "30").stdout == "34\n"
    again = json.loads(taskq("signal", *APP, cart, "added", *ASK, "30", "--json").stdout)
    assert (again["known"], again["answer"]["value"]) == (True, 34)
    error = json.loads(taskq(*START, "0", *ASK, "0", "--json").stdout)["error"]
    assert (error["kind"], error["exit"], error["id"]) == ("NotAnswered", 1, cart)
    shown = taskq("status", *APP, cart).stdout
    assert re.search(r'Values *\nprices +\[4,30\] *\nstage +"open"', shown)
    *first, invalid, last = rows(shown)
    assert [*first, last] == [
        ["├ added", "signal", "answered", "4 → 4"],
        ["├ added", "signal", "answered", "30 → 34"],
        ["├ added", "signal", "not answered", "0 → it has gone on without answering"],
        ["└ added or paid", "wait", "waiting", "until"],
    ]
    assert invalid[3].startswith('"tea" → it cannot decode')
    broker.advance(IDLE_SECS)
    shop.work()
    assert rows(taskq("status", cart).stdout)[4:] == [
        ["├ added", "signal", "closed"],
        ["├ paid", "signal", "closed"],
        ["└ shipped", "wait", "waiting"],
    ]


@also_encrypted
def test_an_ask_is_one_row(shop, taskq, broker):
    submit = shop.buyer.submit
    buyers = [submit("a", 2), submit("b", 0), submit("c", 2, "unserved")]
    buyers += [submit("d", 2, "unserved", secs) for secs in (5, 500)]
    buyers += [cancelled := submit("e", 2, "unserved")]
    shop.app.client.create_queue("unserved")
    shop.app.client.pause_queue("unserved")
    shop.work()
    cancelled.cancel()
    broker.advance(5)
    shop.work()
    shown = [rows(taskq("status", *APP, str(one.id)).stdout)[1:] for one in buyers]
    assert [[row[1:] for row in some] for some in shown[:-1]] == [
        [["ask", "answered", "3"]],
        [["ask", "not answered", "it has gone on without answering"]],
        [["ask", "waiting"]],
        [["ask", "timed out"]],
        [["ask", "waiting", "until"]],
    ]
    assert [row[2] for row in shown[-1]] == ["cancelled", "requested", "raised"]


def test_an_ask_that_is_refused_and_a_wait_that_answers(shop, taskq):
    @shop.app.workflow(name="once")
    def once():
        added.answer(2 * added.wait())

    @shop.app.workflow(name="twice", max_retries=0)
    def twice():
        child = once.submit()
        added.ask(child, 4, key="a")
        child.result()
        added.ask(child, 4, key="b")

    handle = twice.submit()
    shop.work()
    _, *shown, refused = rows(taskq("status", str(handle.id)).stdout)
    assert shown == [
        ["│ └ added", "wait", "answered", "signal added: 4 → 8"],
        ["├ ask added of once as a", "ask", "answered", "8"],
    ]
    assert refused[1:3] == ["ask", "failed"]


@pytest.mark.parametrize("shop", [True], indirect=True)
def test_values_are_hidden_and_encrypted_as_arguments_are(shop, taskq):
    cart, hidden = shop.cart.submit("a"), shop.cart.options(hide_args=True).submit("b")
    added.send(hidden, 7), paid.send(hidden), added.send(hidden, 8)
    shop.work()

    def values(handle, *flags):
        return json.loads(taskq("status", str(handle.id), "--json", *flags).stdout).get("values")

    assert values(cart, *APP) == {"stage": {"value": "open", "value_base64": None}}
    assert values(cart)["stage"]["encrypted"]
    assert values(cart, "--no-args") is None
    assert values(hidden, *APP)["stage"] == {"value": None, "value_base64": None}
    assert re.search("stage .*encrypted", taskq("status", str(cart.id)).stdout)
    shown = taskq("status", *APP, str(hidden.id)).stdout
    assert re.search("stage +hidden", shown)
    assert sorted(row[2:] for row in rows(shown)) == [["answered"], ["read"], ["unread"]]


def test_a_value_from_before_a_restart_needs_its_key(broker, taskq):
    def flow(is_first):
        if is_first:
            stage.set("old")
            library.sleep("pause", 5)
            library.restart(False)

    keys = []
    for _ in range(2):
        keys.insert(0, library.Encrypted.create_key())
        with library.App(broker.url, codec=library.Encrypted(keys)) as app:
            workflow = app.workflow(name="flow")(flow)
            if len(keys) == 1:
                workflow.submit(True)
            broker.run(app)
            broker.advance(5)
    usage = json.loads(taskq("encryption", "usage", "--json").stdout)
    assert [one["ended"] for one in usage["keys"] if one["id"]] == [1, 1]


def test_ctrl_c_names_the_key(shop, taskq, monkeypatch):
    async def interrupted(*_):
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(signal, "wait_for_answer", interrupted)
        done = taskq(*START, "4", "--ask")
    shop.work()
    key = re.search(r"--key (\w+)", done.stderr)[1]
    assert (done.exit_code, taskq(*START, "4", *ASK, key).stdout) == (130, "4\n")


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["--start", "cart"], "--start requires --app"),
        (["--json-args", "[]"], "--json-args requires --start"),
        (["--timeout", "1s"], "--timeout requires --ask"),
        ([*APP, "--start", "cart"], "user"),
        ([*APP, "--start", "buyer", "--json-args", '["a", 1]'], "buyer has no unique key"),
    ],
)
def test_flags_that_do_not_fit(shop, taskq, words, said):
    done = taskq("signal", *words, "added")
    assert (done.exit_code, said in done.stderr) == (2, True), done.stderr
