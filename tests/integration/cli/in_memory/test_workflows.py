"""Workflows on the command line, with a broker in memory."""

import json
import re
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

import taskq as library
from taskq.cli.tasks import tree
from taskq.client import Client
from taskq.errors import OutcomeUnknown
from taskq.messages.mailbox import Deliver
from taskq.testing import Broker
from tests.integration.gateway.page.orders import orders
from tests.unit.cli.documented import check


@pytest.fixture
def shop(broker: Broker) -> Iterator[SimpleNamespace]:
    with library.App(broker.url, queue="shop") as app:
        made = orders(app)
        made.app, made.work = app, lambda: broker.run(app)
        yield made


def waiting_order(shop: SimpleNamespace, number: int = 17, **options: Any) -> str:
    handle = shop.order.options(**options).submit(number)
    shop.work()
    return str(handle.id)


def rows(text: str) -> list[list[str]]:
    """The tree, without times and ids."""
    lines = [line[1:].rstrip() for line in text.splitlines() if re.match(r" [│ ]*[├└]", line)]
    varying = r"\d{4}-\d\d-\d\d \S+ \S+|[0-9a-f-]{36}|(?<=  )[\d.]+ (s|min|h|d)\b"
    return [re.split(r"(?<=[^│ ])  +", re.sub(varying, "", line).rstrip()) for line in lines]


def test_an_order_from_its_wait_to_its_end(shop: SimpleNamespace, taskq: Any) -> None:
    order = waiting_order(shop)
    shown = taskq("status", order).stdout
    assert re.search(r"state +suspended", shown)
    assert 'It is waiting for the signal "approved"; it goes on in 3 d at the latest.' in shown
    assert rows(shown) == [
        ["├ charge", "step", "completed", '{"payment": "pay-17"}'],
        ["└ approved", "wait", "waiting", "until"],
    ]
    assert "it is suspended" in taskq("result", order).stderr
    taskq("signal", order, "aproved")
    sent = taskq("signal", order[:-4], "approved", '"Ann"', "--key", "click", "--json")
    assert check("signal", json.loads(sent.stdout))["known"] is False
    again = taskq("signal", order, "approved", "--text", "Bob", "--key", "click")
    assert "nothing has changed" in again.stdout
    shop.work()
    assert re.search(r"unread signals +1 ", taskq("status", order).stdout)
    assert rows(taskq("status", order).stdout)[1:] == [
        ["├ approved", "wait", "completed", 'signal approved: "Ann"'],
        ["├ aproved", "signal", "unread"],
        ["├ invoice", "child", "completed", 'shop.invoice: "invoice-17.pdf"'],
        ["├ pack", "child", "completed", 'shop.pack: "parcel-17"'],
        ["│ └ weigh", "step", "completed", "1.5"],
        ["├ mails", "gather", "completed", "2 completed"],
        ["│ ├ mails/0", "child", "completed", 'shop.mail: "sent to Ann@example.org"'],
        ["│ └ mails/1", "child", "completed", 'shop.mail: "sent to store@example.org"'],
        ["└ label", "step", "completed", '"label-17"'],
    ]
    document = json.loads(taskq("status", order, "--json").stdout)
    steps = {name: document.pop(name) for name in ("steps", "steps_size", "steps_complete")}
    check("status", document)
    by_name = {one["name"]: one for one in check("status", steps, 1)["steps"]}
    assert by_name["charge"]["value"] == {"payment": "pay-17"}
    assert [one["name"] for one in by_name["pack"]["steps"]] == ["weigh"]
    assert re.search(f"parent +{order}", taskq("status", by_name["pack"]["child_id"]).stdout)
    late = taskq("signal", order, "approved")
    assert (late.exit_code, "is completed: it takes no signals" in late.stderr) == (1, True)


def test_a_signal_in_utf_16_is_read(shop: SimpleNamespace, taskq: Any) -> None:
    order = waiting_order(shop)
    taskq("signal", order, "approved", "-", stdin='"Eve"\r\n'.encode("utf-16"))
    shop.work()
    assert "sent to Eve@" in taskq("status", order).stdout


def test_a_signal_by_unique_key_and_from_standard_input(shop: SimpleNamespace, taskq: Any) -> None:
    order = waiting_order(shop, unique="order-17")
    key = re.search(r"unique key +(\S+)", taskq("status", order).stdout)[1]
    by_key = ("signal", "--queue", "shop", "--unique", key, "approved", "-")
    assert order in taskq(*by_key, stdin='"Eve"\n').stdout
    shop.work()
    assert "sent to Eve@" in taskq("status", order).stdout
    assert "no unfinished task with this unique key" in taskq(*by_key, stdin="1").stderr


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["abcd"], "the signal's name"),
        (["abcd", "go", "Ann"], "for a string, pass --text"),
        (["abcd", "go", "--text"], "requires a VALUE"),
        (["abcd", "go", "NaN"], "json cannot carry"),
        (["abcd", "a/b"], "must not contain /"),
        (["abcd", "go", "--key", ""], "--key: must have 1 to 200"),
        (["abcd", "go", "--text", "x" * (16 << 20)], "is too large"),
        (["--unique", "k", "go"], "must be given together"),
        (["order", "go"], "not a valid UUID"),
    ],
    ids=range(9),
)
@pytest.mark.usefixtures("broker")
def test_a_wrong_signal_is_named(words: list[str], said: str, taskq: Any) -> None:
    outcome = taskq("signal", *words)
    assert (outcome.exit_code, said in outcome.stderr) == (2, True), outcome.stderr


def test_after_a_lost_answer_it_says_how_to_repeat(
    shop: SimpleNamespace, taskq: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    order = waiting_order(shop)

    call = Client.call

    def lose_answer_to_signal(client: Client, command: object, *options: Any) -> Any:
        reply = call(client, command, *options)
        if type(command) is Deliver:
            raise OutcomeUnknown("no answer")
        return reply

    monkeypatch.setattr(Client, "call", lose_answer_to_signal)
    outcome = taskq("signal", order, "approved")
    assert outcome.exit_code == 4
    assert re.search(r"with --key [0-9a-f]{32}\.", outcome.stderr)


def test_redrive_from_a_step(shop: SimpleNamespace, taskq: Any) -> None:
    shop.broken.add(17)
    order = waiting_order(shop)
    taskq("signal", order, "approved", "--text", "Ann")
    shop.work()
    failed = ["└ label", "step", "failed", "ConnectionError: the printer is out of paper"]
    assert rows(taskq("dead", "show", order).stdout)[-1] == failed
    taskq("dead", "redrive", order)
    assert "label" not in rows(taskq("status", order).stdout)[-1][0]
    shop.work()
    assert "unread" not in taskq("status", order, "--no-args").stdout
    assert taskq("dead", "redrive", order, "--from", "").exit_code == 2
    assert 'has no step "pak"' in taskq("dead", "redrive", order, "--from", "pak").stderr
    assert taskq("dead", "redrive", order, "--from", "pack").stdout == "1 task redriven.\n"
    assert [row[0][2:] for row in rows(taskq("status", order).stdout)][-1] == "invoice"
    shop.work()
    assert shop.charges == [17]
    shop.broken.clear()
    assert taskq("dead", "redrive", "--all", "--from-start").exit_code == 0
    shop.work()
    assert (shop.charges, taskq("result", order).stdout) == ([17, 17], '"parcel-17"')


@pytest.mark.parametrize("width", ["80", "110", "160"])
def test_the_id_of_a_dead_child_is_shown_once_at_any_width(
    shop: SimpleNamespace, taskq: Any, monkeypatch: pytest.MonkeyPatch, width: str
) -> None:
    fail = shop.app.task(name="fails with a long name", max_retries=0)(lambda: 1 / 0)
    parent = shop.app.workflow(name="parent")(lambda: fail.submit().result()).submit()
    shop.work()
    monkeypatch.setenv("COLUMNS", width)
    (child,) = shop.app.client.steps.read(parent.id).steps
    assert taskq("status", str(parent.id)).stdout.count(str(child.child_id)) == 1


def test_cancel(shop: SimpleNamespace, broker: Broker, taskq: Any, person: Any) -> None:
    asked, forced, *_ = (waiting_order(shop, number) for number in range(4))
    assert taskq("cancel", asked).stdout == f"{asked} ready; the workflow was asked to stop\n"
    assert taskq("cancel", forced, "--force").stdout == f"{forced} cancelled\n"
    shop.work()
    assert [row[:3] for row in rows(taskq("status", asked).stdout)][1:] == [
        ["├ approved", "wait", "cancelled"],
        ["├ cancel", "cancel", "requested"],
        ["├ approved", "cancel", "raised"],
        ["└ refund", "step", "completed"],
    ]
    assert rows(taskq("status", forced).stdout)[-1] == ["└ approved", "wait", "unfinished"]
    shop.mail.submit("ann@example.org")
    person.meanwhile = lambda: broker.advance(1)
    assert taskq("cancel", "--all").stdout == "1 task cancelled; 2 tasks asked to stop.\n"


@pytest.mark.parametrize("flags", [[], ["--yes"]])
def test_a_purge_runs_no_code(
    shop: SimpleNamespace, broker: Broker, taskq: Any, person: Any, flags: list[str]
) -> None:
    shop.app.workflow(name="parent")(lambda: shop.order.submit(1).result()).submit()
    woken = waiting_order(shop)

    def meanwhile() -> None:
        broker.advance(1)
        shop.app.client.steps.signal(woken, "approved", b'"Ann"')

    person.meanwhile = meanwhile
    assert taskq("queues", "purge", "shop", *flags).stdout.endswith(" 3 tasks cancelled.\n")
    assert [one.reason for one in shop.app.client.tasks()] == ["purged"] * 3


def test_the_state_suspended_as_a_filter(shop: SimpleNamespace, taskq: Any, person: Any) -> None:
    orders = {waiting_order(shop, number) for number in range(2)}
    later = shop.mail.options(delay=60).submit("ann@example.org")
    only = "--state", "suspended"
    for words in (["tasks"], ["search"], ["tasks", "--queue", "shop", "--newest"]):
        assert {
            one["id"] for one in json.loads(taskq(*words, *only, "--json").stdout)["tasks"]
        } == orders
    for flags, count in (
        *(([], 2), (["--queue", "shop"], 2), (["--queue", "none"], 0), (["--since", "1000d"], 2)),
        *((["--name", "shop.order"], 2), (["--name", "shop.mail"], 0)),
    ):
        assert taskq("tasks", *only, "--count", *flags).stdout == f"{count}\n", flags
    assert taskq("run-now", *only).exit_code == 2
    assert "2 tasks asked to stop" in taskq("cancel", *only).stdout
    assert later.status().state.name == "SCHEDULED"


def test_lists_tell_suspended_from_scheduled(shop: SimpleNamespace, taskq: Any) -> None:
    first, _ = waiting_order(shop, 1), waiting_order(shop, 2)
    later = shop.mail.options(delay=60).submit("ann@example.org")
    for words in (["tasks"], ["search", "--since", "1000d"]):
        listed = taskq(*words).stdout
        assert re.search(f"{first} +suspended", listed), listed
        assert re.search(f"{later.id} +scheduled", listed)
        documents = json.loads(taskq(*words, "--json").stdout)["tasks"]
        assert sorted(one["suspended"] for one in documents) == [False, True, True]
    for words in (["stats"], ["top", "--once", "--interval", "100ms"]):
        assert re.search(r"scheduled +1\b.*suspended +2\b", taskq(*words).stdout, re.S), words
    assert re.search(r"scheduled +suspended.*shop.* 0 +1 +2 ", taskq("queues").stdout, re.S)


def test_a_large_workflow_is_abridged(shop: SimpleNamespace, taskq: Any) -> None:
    handle = shop.newsletter.submit(60)
    counting = shop.count.submit(70)
    shop.work()
    shown = taskq("status", str(handle.id)).stdout
    assert ["│ ├ … 54 more steps", "completed"] in rows(shown)
    assert "--all shows every one" in shown
    assert len(rows(taskq("status", str(handle.id), "--all").stdout)) == 62
    shown = rows(taskq("status", str(counting.id)).stdout)
    assert (len(shown), shown[-1]) == (41, ["└ approved", "wait", "waiting"])


def test_a_graph_whose_first_parts_are_no_longer_kept(
    shop: SimpleNamespace, broker: Broker, taskq: Any
) -> None:
    shop.app.client.create_queue("editors")
    shop.app.client.pause_queue("editors")
    graph = shop.album(1)
    shop.work()
    broker.advance(30 * 86_400)
    assert not list(shop.app.client.tasks(state="completed"))
    assert [(row[0], *row[2:]) for row in rows(taskq("status", str(graph.id)).stdout)] == [
        ("├ fetch", "completed", 'shop.resize: "4096-cat.png"'),
        ("├ shop.resize", "completed", '"64-4096-cat.png"'),
        ("├ caption", "ready", "shop.mail: Queue editors is paused."),
        ("├ contact sheet", "completed", 'shop.resize: "1-sheet.png"'),
        ("└ publish", "not started"),
    ]


def test_the_children_that_are_read_are_bounded(
    shop: SimpleNamespace, taskq: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tree, "CHILD_COUNT_MAX", 2)

    @shop.app.workflow(name="many")
    def many() -> None:
        library.gather("orders", [shop.order.spec(number) for number in range(3)])

    task_id = str(many.submit().id)
    shop.work()
    assert 'shop.order: It is waiting for the signal "approved"' in taskq("status", task_id).stdout
    for flags, count in (([], 2), (["--all"], 3)):
        document = json.loads(taskq("status", task_id, "--json", *flags).stdout)
        assert sum(one["steps"] is not None for one in document["steps"]) == count
        assert document["steps_complete"] is (count == 3)


def test_values_that_are_hidden_or_not_json(shop: SimpleNamespace, taskq: Any) -> None:
    def steps() -> None:
        library.step("digit", lambda: 49)  # in msgpack, the byte of the JSON text 1
        library.step("bytes", lambda: b"\xff")
        library.step("long\u05d0", lambda: "secret" * 500)

    packed = str(shop.app.workflow(name="packed", codec="msgpack")(steps).submit().id)
    hidden = shop.app.workflow(name="hidden", codec="msgpack", hide_args=True)(steps).submit()
    shop.work()
    digit, data, long = json.loads(taskq("status", packed, "--json").stdout)["steps"]
    assert (digit["value"], data["value_base64"], long["value"]) == (49, "xAH/", None)
    assert (
        len(json.loads(taskq("status", packed, "--json", "--all").stdout)["steps"][2]["value"])
        == 3000
    )
    for words in ([str(hidden.id)], [packed, "--no-args"]):
        assert "secret" not in taskq("status", *words, "--all").stdout
        found = json.loads(taskq("status", *words, "--all", "--json").stdout)["steps"]
        assert {(one["value"], one["value_base64"]) for one in found} == {(None, None)}


def test_a_redrive_of_a_queue_leaves_children_to_their_parent(
    shop: SimpleNamespace, taskq: Any
) -> None:
    child = shop.app.task(name="broken", max_retries=0)(lambda: 1 / 0)
    shop.app.workflow(name="parent")(lambda: child.submit().result()).submit()
    shop.work()
    answer = taskq("redrive", "--queue", "shop", "--yes")
    assert (answer.exit_code, answer.stdout.strip()) == (0, "1 task redriven.")
    assert "Left alone: 1 left to parent." in answer.stderr
