"""`taskq check` tells what new code would do with waiting workflows, and changes nothing."""

import asyncio
import gc
import json
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import count, islice
from types import ModuleType
from typing import Any

import pytest

import taskq as library
from taskq import gather, patched, sleep, sleep_async, step, step_async
from taskq.cli import last_words
from taskq.cli.workers import replayer
from taskq.client.network.channel import Channel
from taskq.testing import Broker
from taskq.workflows.runs.host import Host
from tests.unit.cli.documented import check

go = library.Signal("go")
KEY = library.Encrypted.create_key()


class Shop:
    """The versions of an app. Each has the workflow `flow`."""

    def __init__(self, broker: Broker, taskq: Any, module: ModuleType) -> None:
        self.broker, self.taskq, self._module = broker, taskq, module
        self.apps: list[library.App] = []
        self.effects: list[Any] = []

    def deploy(self, function: Any, codec: Any = "json", **options: Any) -> Any:
        self.app = self._module.app = library.App(self.broker.url, queue="shop", codec=codec)
        self.apps.append(self.app)
        self.pack = self.app.task(name="pack")(lambda item=0: item)
        self.far = self.app.task(name="far", queue="far")(lambda: None)
        self.app.on_failure(lambda *_: self.effects.append("failure"))
        return function and self.app.workflow(name="flow", **options)(function)

    def begin(self, function: Any, *args: Any, **options: Any) -> library.Handle:
        handle = self.deploy(function, **options).submit(*args)
        self.work()
        return handle

    def work(self) -> None:
        self.app.client.pause_queue("far")
        self.broker.run(self.app)

    def do(self, what: Any = "done") -> Any:
        self.effects.append(what)
        return what

    def check(self) -> dict[str, Any]:
        before = self._state()
        result = self.taskq("check", "checked_shop:app", "--json")
        document = check("check", json.loads(result.stdout))
        assert result.exit_code == bool(document["problems"])
        assert self._state() == before
        return document

    def problems(self) -> list[str]:
        document = self.check()
        assert document["fine"] or document["findings"]
        return [one["problem"] for one in document["findings"]]

    def _state(self) -> Any:
        client = self.app.client
        tasks = list(client.search())
        return list(self.effects), tasks, [client.steps.read(one.id).steps for one in tasks]


@pytest.fixture
def shop(broker: Broker, taskq: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shop]:
    monkeypatch.setitem(sys.modules, "checked_shop", module := ModuleType("checked_shop"))
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(Channel, "guard", None)
    monkeypatch.setattr(last_words, "has_stuck_threads", False)
    made = Shop(broker, taskq, module)
    with broker.client() as client:
        client.submit("far", name="other")
    yield made
    for app in made.apps:
        app.close()


def plain(shop: Shop, script: str) -> Any:
    """A workflow that follows a script of names. The first letter of each is its kind."""

    def flow() -> None:
        for name in script.split():
            if name.startswith("?") and not patched(name := name[1:]):
                continue
            match name[0]:
                case "s":
                    step(name, shop.do)
                case "i":
                    step(name, shop.do, 7, returns=int)
                case "n":
                    library.now(name)
                case "c":
                    shop.pack.options(step=name).submit().result()
                case "f":
                    shop.far.options(step=name).submit()
                case "o":
                    shop.far.options(step=name).submit().result()
                case "g":
                    gather(name, [shop.pack.spec(1), shop.pack.spec(2)])
                case "t":
                    sleep(name, 60)
                case "w":
                    go.wait(name=name)

    return flow


def coroutine(shop: Shop, script: str) -> Any:
    """The same beside another asyncio task."""

    async def other() -> None:
        await step_async("other 1", shop.do)
        await step_async("other 2", shop.do)
        await library.Signal("never").wait_async()

    async def flow() -> None:
        beside = asyncio.create_task(other())
        for name in script.split():
            if name.startswith("?") and not patched(name := name[1:]):
                continue
            match name[0]:
                case "s":
                    await step_async(name, shop.do)
                case "i":
                    await step_async(name, shop.do, 7, returns=int)
                case "n":
                    library.now(name)
                case "c":
                    await (await shop.pack.options(step=name).submit_async()).result()
                case "f":
                    await shop.far.options(step=name).submit_async()
                case "o":
                    await (await shop.far.options(step=name).submit_async()).result()
                case "g":
                    await library.gather_async(name, [shop.pack.spec(1), shop.pack.spec(2)])
                case "t":
                    await sleep_async(name, 60)
                case "w":
                    await go.wait_async(name=name)
        await beside

    return flow


@pytest.mark.parametrize("style", [plain, coroutine])
@pytest.mark.parametrize(
    ("old", "new", "problem"),
    [
        ("s1 n c g f t", "s1 n c g f t", None),
        ("s1 s2 w", "s1 s2 w s3", None),
        ("s1 s2 w", "s1 s2 ?s3 w", None),
        ("s1 s2 t", "s2 t", "unchecked"),
        ("s1 s2 t", "s1 t s3", "unchecked"),
        ("s1 s2 w", "s1 w", "unchecked"),
        ("s1 s2 f w", "s1 f w s3", "unchecked"),
        ("s1 s2 t", "s2 s1 t", None),
        ("s1 s2 t", "s1 n s2 t", None),
        ("s1 s2 t", "s1 ?s3 s2 t", None),
        ("s1 s2 w", "s1 s3 w", "repeats"),
        ("s1 s2 t", "s3 s4 t", "repeats"),
        ("s1 s2 t", "n s3 s2 t", "repeats"),
        ("s1 c1 t", "s1 c2 t", "repeats"),
        ("s1 o1", "s1 o2", "repeats"),
        ("f1 s1 t", "f2 s1 t", "repeats"),
        ("g1 t", "g2 t", "repeats"),
        ("s1 t", "c1 t", "repeats"),
        ("s1 t1", "s1 t2", "repeats"),
        ("s1 s2 t", "s1 s3 s2 t", "inserted"),
        ("s1 w", "s2 s3 s1 w", "inserted"),
        ("s1 w", "i1 s1 w", "inserted"),
        ("s1 t", "s1 s2 t", "inserted"),
        ("s1 t", "c s1 t", "inserted"),
        ("s1 t", "f s1 t", "inserted"),
        ("o1", "o2 o1", "inserted"),
        ("s1 t1", "t2 s1 t1", "inserted"),
        ("s1 t", "s1 s1 t", "inserted"),
    ],
)
def test_changes(shop: Shop, style: Any, old: str, new: str, problem: str | None) -> None:
    shop.begin(style(shop, old))
    shop.deploy(style(shop, new))
    assert shop.problems() == ([problem] if problem else [])


@pytest.mark.parametrize(
    ("new", "problems"),
    [
        ("s1 w1 s2 w2", []),
        ("s1 w3 s2 w2", ["repeats"]),
        ("s1 w1 w2", ["unchecked"]),
        ("s1 w1 s2 s3 w2", ["inserted"]),
    ],
)
def test_waits_for_signals(shop: Shop, new: str, problems: list[str]) -> None:
    go.send(shop.begin(plain(shop, "s1 w1 s2 w2")))
    shop.work()
    shop.deploy(plain(shop, new))
    assert shop.problems() == problems


@pytest.mark.parametrize("style", [plain, coroutine])
def test_a_ready_workflow_goes_on_with_its_next_step(shop: Shop, style: Any) -> None:
    go.send(shop.begin(style(shop, "s1 w f s2")))
    assert shop.check() == {"fine": 1, "problems": 0, "unchecked": 0, "findings": []}


@pytest.mark.parametrize(
    ("call_count", "check_arguments", "problems"),
    [(1, True, ["unchecked"]), (2, True, ["dies"]), (1, False, []), (2, False, [])],
)
def test_changed_arguments_are_reported_with_the_option_that_allows_them(
    shop: Shop, call_count: int, check_arguments: bool, problems: list[str]
) -> None:
    def version(prompt: str, **options: Any) -> Any:
        def flow() -> None:
            for _ in range(call_count):
                step.options(**options)("model", shop.do, prompt)
            go.wait()

        return flow

    shop.begin(version("Be kind."))
    shop.deploy(version("Be brief.", check_arguments=check_arguments))
    assert shop.problems() == problems
    for finding in shop.check()["findings"]:
        assert "check_arguments=False" in finding["text"]


def test_a_removed_child_that_a_later_submit_would_get_is_a_warning(shop: Shop) -> None:
    def version(*items: str) -> Any:
        def flow() -> None:
            for item in items:
                shop.pack.submit(item).result()
            go.wait()
            shop.pack.submit("invoice").result()

        return flow

    shop.begin(version("welcome"))
    assert shop.problems() == []
    shop.deploy(version())
    (finding,) = shop.check()["findings"]
    assert finding["problem"] == "unchecked"
    assert "stored child 'pack'" in finding["text"]
    assert "if not taskq.patched" in finding["text"]


def test_every_removed_call_is_named_beside_a_changed_one(shop: Shop) -> None:
    shop.begin(saga(shop, "pay:1 audit:1 audit:2 mail:a wait"))
    shop.deploy(saga(shop, "pay:2 wait mail:b"))
    (finding,) = shop.check()["findings"]
    assert "The step 'pay' has other arguments" in finding["text"]
    assert "the stored step 'audit', step 'mail' before" in finding["text"]


def test_every_changed_step_is_named(shop: Shop) -> None:
    shop.begin(saga(shop, "greet:1 post:1 wait"))
    shop.deploy(saga(shop, "greet:2 post:2 wait post:3"))
    (finding,) = shop.check()["findings"]
    assert "The steps 'greet', 'post' have other arguments" in finding["text"]


def test_equal_findings_are_grouped(shop: Shop) -> None:
    def version(word: str) -> Any:
        def flow(number: int) -> None:
            print("noise")  # noqa: T201
            step(f"{word} {number}", shop.do)
            go.wait()

        return flow

    # The broker's time stands still. Ids that pass it by half a second would be listed as older.
    shop.broker.advance(3600)
    handles = [shop.begin(version("charge"), number) for number in range(5)]
    shop.deploy(version("pay"))
    (finding,) = shop.check()["findings"]
    newest = [str(one.id) for one in handles[:1:-1]]
    assert (finding["count"], finding["examples"]) == (5, newest)
    assert shop.taskq("check", "checked_shop:app").stdout.splitlines() == [
        "flow: 5 workflows would repeat work",
        "  It would make the step 'pay 4' in place of the stored step 'charge 4'.",
        f"  {', '.join(newest)} and 2 more",
        "",
        "5 waiting workflows: 0 can go on, 5 cannot.",
    ]


@pytest.mark.parametrize(
    ("new", "text"),
    [
        (lambda number: sleep("a", 1), "is stored as a step, but is now a timer"),
        (lambda number: step("a", str, returns=int), "cannot be decoded"),
        (lambda number: 1 / 0, "ZeroDivisionError"),
        (lambda: None, "takes 0 positional arguments"),
    ],
)
def test_what_would_die(shop: Shop, new: Any, text: str) -> None:
    shop.begin(lambda number: (step("a", shop.do), go.wait()), 1)
    shop.deploy(new)
    (finding,) = shop.check()["findings"]
    assert (finding["problem"], text in finding["text"]) == ("dies", True)


@pytest.mark.parametrize("timeout", [None, 60])
def test_an_exception_that_would_begin_an_undo(shop: Shop, timeout: int | None) -> None:
    def version(divisor: int) -> Any:
        def flow() -> None:
            step("charge", shop.do)
            try:
                divmod(1, divisor)
                go.wait(timeout=timeout)
            except Exception:
                step("refund", shop.do)
                raise

        return flow

    shop.begin(version(1))
    shop.deploy(version(0))
    (finding,) = shop.check()["findings"]
    assert finding["problem"] == "dies"
    assert "the step 'refund' because of ZeroDivisionError" in finding["text"]


def test_an_agent_with_another_prompt_may_be_another_run(shop: Shop) -> None:
    agents = pytest.importorskip("pydantic_ai")
    from taskq.contrib.pydantic_ai import TaskqDurability

    agent = agents.Agent("test", name="a", capabilities=[TaskqDurability()])

    def version(prompt: str) -> Any:
        async def flow() -> None:
            await agent.run(prompt)
            await go.wait_async()

        return flow

    shop.begin(version("My parcel has not come."))
    assert shop.problems() == []
    shop.deploy(version("Which language is this?"))
    assert shop.problems() == ["unchecked"]


def test_a_failure_counts_only_if_the_old_code_has_got_past_it(shop: Shop) -> None:
    def careless() -> None:
        go.wait(timeout=1)

    def careful() -> None:
        with suppress(TimeoutError):
            careless()
        go.wait(name="again")

    shop.begin(careful)
    shop.broker.advance(1)
    shop.deploy(careless)
    assert shop.problems() == []
    shop.deploy(careful)
    shop.work()
    shop.deploy(careless)
    assert shop.problems() == ["dies"]


def test_a_step_that_is_retried_is_not_run(shop: Shop) -> None:
    shop.begin(lambda: (step("a", shop.do), step("b", lambda: shop.do(1) / 0)))
    assert shop.problems() == []


def test_workflows_that_the_app_lacks(shop: Shop) -> None:
    shop.begin(plain(shop, "w"))
    shop.begin(plain(shop, "w"), queue="elsewhere")
    shop.deploy(None)
    assert shop.problems() == ["unknown", "unchecked"]
    shop.app.task(name="flow")(lambda: None)
    assert shop.problems() == ["unknown", "unchecked"]


def test_hidden_arguments_are_not_checked(shop: Shop) -> None:
    shop.begin(plain(shop, "s w"), hide_args=True)
    document = shop.check()
    assert (document["problems"], document["unchecked"]) == (0, 1)
    assert "hide_args" in document["findings"][0]["text"]


def test_an_encrypted_app(shop: Shop) -> None:
    codec = library.Encrypted([KEY])
    shop.begin(plain(shop, "s1 c g w"), codec=codec)
    assert shop.problems() == []
    shop.deploy(plain(shop, "s2 c g w"), codec=codec)
    assert shop.problems() == ["repeats"]
    shop.deploy(plain(shop, "s1 c g w"), codec=library.Encrypted([library.Encrypted.create_key()]))
    assert shop.problems() == ["dies"]


def test_a_graph(shop: Shop) -> None:
    shop.deploy(None)
    library.chain(shop.pack.spec(1), shop.far.spec(), shop.pack.spec(2)).submit()
    shop.work()
    assert shop.problems() == []


@pytest.mark.parametrize("at", ["wait", "step"])
def test_a_workflow_in_the_middle_of_a_cancel(shop: Shop, at: str) -> None:
    def version(undo: str) -> Any:
        def flow() -> None:
            try:
                go.wait()
                step("ship", shop.do)
            except library.CancelRequested:
                step(undo, shop.do)
                with library.shield():
                    sleep("settle", 60)
                raise

        return flow

    handle = shop.begin(version("refund"))
    if at == "step":
        go.send(handle)
    handle.cancel()
    assert shop.problems() == []
    shop.work()
    assert shop.problems() == []
    shop.deploy(version("pay back"))
    assert shop.problems() == ["repeats"]


def test_nothing_is_written(shop: Shop) -> None:
    def cancels() -> None:
        child = shop.far.submit()
        go.wait()
        child.status()
        child.cancel()
        go.send(child)

    def in_a_thread() -> None:
        thread = threading.Thread(target=cancel_or_not)
        thread.start()
        thread.join()

    def cancel_or_not() -> None:
        with suppress(library.TaskqError):
            shop.app.client.cancel(handle.id)

    go.send(handle := shop.begin(cancels))
    assert shop.problems() == []
    shop.deploy(in_a_thread)
    assert shop.problems() == []
    shop.deploy(lambda: shop.app.client.steps.signal(handle.id, "go"))
    assert shop.problems() == ["unchecked"]
    assert Channel.guard is None


def test_a_submit_in_a_thread_is_found(shop):
    def in_a_thread():
        thread = threading.Thread(target=submit)
        thread.start()
        thread.join()

    def submit():
        with suppress(RuntimeError):
            shop.pack.submit()

    shop.begin(go.wait)
    shop.deploy(in_a_thread)

    assert shop.problems() == ["dies"]


def test_code_that_waits_outside_a_step_is_given_up(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    never = threading.Event()

    async def awaits() -> None:
        await asyncio.sleep(3600)

    async def blocks() -> None:
        never.wait()

    monkeypatch.setattr(replayer, "STALL_SECS", 0.1)
    for _ in range(5):
        shop.begin(plain(shop, "s w"))
    try:
        for function in (lambda: never.wait(3600), awaits, blocks):
            shop.deploy(function)
            assert [one["count"] for one in shop.check()["findings"]] == [3, 2]
    finally:
        gc.collect()  # or a finalizer in one of the threads may get the exception that stops it
        never.set()
        for thread in threading.enumerate():
            if thread.name == "taskq-check":
                thread.join(10)


def test_a_loop_that_would_end_earlier_is_reported(shop):
    def code(most):
        return lambda: step("charge", shop.do, sum(islice(go.each(), most)))

    handle = shop.begin(code(4))
    for _ in range(3):
        go.send(handle, 10)
    shop.work()
    shop.deploy(code(2))
    assert (len(shop.problems()), shop.effects) == (1, [])


# --- undos, repeated names and answers ------------------------------------------------------------

CODECS = pytest.mark.parametrize("codec", ["json", library.Encrypted([KEY])], ids=["clear", "key"])


def saga(shop: Shop, script: str) -> Any:
    """A workflow that follows a script of calls, such as `undo:1 mail:ann wait`."""

    def flow() -> None:
        for call in script.split():
            name, _, argument = call.partition(":")
            match name:
                case "undo":
                    library.undo(shop.pack.spec(argument))
                case "undo_by_keyword":
                    library.undo(shop.pack.spec(item=argument))
                case "undo_far":
                    library.undo(shop.far.spec(), always=bool(argument))
                case "undo_foreign":
                    library.undo(library.TaskSpec(queue=argument, name="not in this app"))
                case "commit":
                    with library.commit():
                        step("ship", shop.do)
                case "open_commit":
                    with library.commit():
                        shop.far.submit().result()
                case "wait":
                    go.wait()
                case "child":
                    shop.pack.submit(argument).result()
                case "gather":
                    gather("all", map(shop.pack.spec, argument))
                case "rollback":
                    library.rollback()
                case "fail":
                    raise library.NoRetry("sold out")
                case _:
                    step(name, shop.do, argument)

    return flow


@CODECS
@pytest.mark.parametrize(
    ("old", "new", "problem"),
    [
        ("undo:1 pay wait", "undo:2 pay wait", "unchecked"),
        ("gather:ab wait", "gather:cd wait", "unchecked"),
        ("undo:1 pay wait", "undo_far pay wait", "repeats"),
        ("undo:1 pay wait", "undo:1 undo:2 pay wait", ""),
        ("undo:1 pay wait", "undo_by_keyword:1 pay wait", ""),
        ("undo:1 pay wait", "pay wait", "unchecked"),
        ("undo:1 pay wait", "undo:1 pay rollback", "contradicts"),
        ("undo:1 pay wait", "undo:1 pay fail", "dies"),
        ("undo:1 pay commit undo:1 wait", "undo:2 pay commit undo:1 wait", ""),
        ("undo:1 open_commit", "undo:2 open_commit", "unchecked"),
        ("undo_far pay rollback", "other", ""),
        ("undo_far:always pay", "other", ""),
        ("mail:a mail:b wait", "mail:b mail:a wait", "dies"),
        ("mail:a wait mail:c", "mail:b wait mail:c", "unchecked"),
        ("mail:a pay wait", "pay mail:b wait", "unchecked"),
        ("child:a child:b wait", "child:b child:a wait", "dies"),
    ],
)
def test_changes_of_undos_and_repeats(
    shop: Shop, codec: Any, old: str, new: str, problem: str
) -> None:
    shop.begin(saga(shop, old), codec=codec)
    assert shop.problems() == []
    shop.deploy(saga(shop, new), codec=codec)
    assert shop.problems() == problem.split()


@pytest.mark.parametrize(
    ("old", "new", "is_resumed"),
    [
        ("pay undo:1 wait", "pay undo:2 wait", False),
        ("pay undo:1 wait ship", "pay undo:2 wait ship", True),
        ("pay undo:1 wait ship", "undo:2 pay wait ship", False),
        ("undo:1 pay wait", "undo:2 screen pay wait", False),
        ("undo:1 undo:2 pay wait", "undo:1 undo:3 pay wait", False),
        ("gather:ab wait", "gather:ac wait", False),
        ("mail:a wait mail:b", "wait mail:b", True),
    ],
)
def test_a_stop_at_changed_arguments_is_reported_with_the_advice_of_the_worker(
    shop: Shop, old: str, new: str, is_resumed: bool
) -> None:
    handle = shop.begin(saga(shop, old))
    if is_resumed:
        go.send(handle)
    shop.deploy(saga(shop, f"{new} wait"))
    (finding,) = shop.check()["findings"]
    if not is_resumed:
        go.send(handle)
    shop.work()

    assert finding["problem"] == "dies"
    assert "Then redrive the task." in handle.status().reason
    assert finding["text"].startswith(handle.status().reason.partition(" (not undone")[0])


@pytest.mark.parametrize("ending", ["rollback", "fail", "commit", "undo:2 wait", ""])
@pytest.mark.parametrize("resume", [go.send, library.Handle.cancel])
def test_a_resumed_workflow_may_reach_its_end(shop: Shop, ending: str, resume: Any) -> None:
    resume(shop.begin(saga(shop, f"undo:1 pay wait {ending}")))
    assert shop.problems() == []


def test_a_task_of_another_program_is_missed_only_if_its_undo_was_removed(shop: Shop) -> None:
    shop.begin(saga(shop, "undo_foreign:far pay wait"))
    assert shop.problems() == []
    shop.deploy(saga(shop, "pay wait"))
    assert shop.problems() == ["unknown"]


def test_a_rollback_may_wait_for_the_task_of_another_program(shop: Shop) -> None:
    shop.begin(saga(shop, "undo_foreign:far pay rollback"))
    assert shop.problems() == ["unchecked"]


def test_an_undo_that_has_run_needs_no_task(shop: Shop) -> None:
    flow = shop.deploy(saga(shop, "undo_far undo_foreign:shop rollback"))
    shop.app.task(name="not in this app")(library.raw(lambda payload: None))
    flow.submit()
    shop.work()
    del shop.app._tasks["not in this app"]
    assert shop.problems() == []


def test_a_rollback_after_a_new_failure_is_no_finding(shop: Shop) -> None:
    shop.begin(saga(shop, "undo:1 pay open_commit"))
    shop.app.client.purge_queue("far")
    assert shop.problems() == []


@CODECS
def test_a_replay_contradicts_an_answer(shop: Shop, codec: Any) -> None:
    booked = library.Signal("booked", int, answer=int)
    fee = 0

    def account() -> None:
        for amount in booked.each():
            booked.answer(amount - fee)

    handle = shop.begin(account, codec=codec)
    booked.send(handle, 100)
    shop.work()
    assert shop.problems() == []
    fee = 1
    assert shop.problems() == ["contradicts"]


@pytest.mark.parametrize("stamp", [time.time, count().__next__, lambda: uuid.uuid4().hex])
def test_an_answer_that_differs_in_each_replay_gets_a_warning(
    shop: Shop, stamp: Callable[[], object]
) -> None:
    added = library.Signal("added", int, answer=dict)

    def cart() -> None:
        for price in added.each():
            added.answer({"price": price, "stamp": stamp()})

    handle = shop.begin(cart)
    added.send(handle, 4)
    shop.work()
    assert shop.problems() == ["unchecked"]


def test_an_answer_with_a_time_in_whole_seconds_gets_a_warning(shop: Shop) -> None:
    added = library.Signal("added", int, answer=int)
    secs_ago = 60

    def cart() -> None:
        for _ in added.each():
            added.answer(int(time.time()) - secs_ago)

    handle = shop.begin(cart)
    added.send(handle, 4)
    shop.work()
    secs_ago = 0
    assert shop.problems() == ["unchecked"]


def test_a_timestamp_in_an_earlier_answer_does_not_hide_a_changed_rule(shop: Shop) -> None:
    booked = library.Signal("booked", int, answer=float)
    fee = 0

    def account() -> None:
        for amount in booked.each():
            booked.answer(amount - fee if amount else time.time())

    handle = shop.begin(account)
    booked.send(handle, 0)
    booked.send(handle, 100)
    shop.work()
    fee = 1
    assert shop.problems() == ["contradicts"]


def test_a_timestamp_in_an_answer_does_not_hide_a_rollback(shop: Shop) -> None:
    booked = library.Signal("booked", int, answer=float)
    rolls_back = False

    def account() -> None:
        library.undo(shop.pack.spec())
        booked.wait()
        booked.answer(time.time())
        if rolls_back:
            library.rollback()
        go.wait()

    handle = shop.begin(account)
    booked.send(handle, 100)
    shop.work()
    rolls_back = True
    (finding,) = shop.check()["findings"]
    assert finding["text"] == "It would roll back at a place that it has passed."


def chat_with(shop: Shop, prompt: str) -> Callable[[], None]:
    def chat() -> None:
        for _ in range(3):
            step("model", shop.do, prompt)
            go.wait()

    return chat


def test_a_workflow_that_a_worker_has_released_is_checked(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    handle = shop.begin(chat_with(shop, "old"))
    go.send(handle)
    shop.work()
    shop.deploy(chat_with(shop, "new"))
    go.send(handle)
    with monkeypatch.context() as among_workers:
        always_true = property(lambda _: True, lambda _host, _value: None)
        among_workers.setattr(Host, "has_other_workers", always_true, raising=False)
        shop.work()
    assert shop.app.client.status(handle.id).waits.code == "unknown_name"
    assert shop.problems() == ["dies"]
    shop.deploy(chat_with(shop, "old"))
    assert shop.check()["fine"] == 1


def test_a_scheduled_workflow_that_has_not_started_is_not_checked(shop: Shop) -> None:
    shop.deploy(chat_with(shop, "old")).options(delay=60).submit()
    assert shop.taskq("check", "checked_shop:app").stdout == "No workflow is waiting.\n"


def test_a_long_error_is_reported_to_its_end(shop: Shop) -> None:
    message = "The plan has changed. " * 20 + "Restore it."

    def changed() -> None:
        raise library.NoRetry(message)

    shop.begin(chat_with(shop, "old"))
    shop.deploy(changed)
    (finding,) = shop.check()["findings"]
    assert finding["text"].startswith(f"taskq.NoRetry: {message} (test_check.py, line ")


def test_a_timestamp_in_an_answer_is_not_logged_as_a_changed_rule(
    shop: Shop, caplog: pytest.LogCaptureFixture
) -> None:
    added = library.Signal("added", int, answer=float)

    def cart() -> None:
        for _ in added.each():
            added.answer(time.time())

    handle = shop.begin(cart)
    added.send(handle, 4)
    shop.work()
    result = shop.taskq("check", "checked_shop:app")
    assert "differs in each replay" in result.stdout
    assert "changed rule" not in result.stderr + caplog.text


def catching_flow(shop: Shop) -> Any:
    def flow() -> None:
        for month in range(2):
            with suppress(Exception):
                step(f"charge {month}", shop.do)
                sleep(f"month {month}", 3_600)

    return flow


def test_a_pending_cancellation_that_the_code_would_ignore_is_found(shop: Shop) -> None:
    handle = shop.begin(catching_flow(shop))
    assert shop.problems() == []
    handle.cancel()
    (finding,) = shop.check()["findings"]
    assert finding["problem"] == "dies"
    assert "'charge 1'" in finding["text"]


def test_a_workflow_that_an_old_worker_has_let_ignore_its_cancellation_is_found(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    handle = shop.begin(catching_flow(shop))
    handle.cancel()
    with monkeypatch.context() as old_worker:
        old_worker.setattr("taskq.workflows.runs.waiting.cancel.FINAL_CANCEL", "cancel")
        old_worker.setattr("taskq.workflows.runs.waiting.cancel.Cancel.is_final", False)
        shop.work()
    (finding,) = shop.check()["findings"]
    assert "--force" in finding["text"]
