"""What runs write, log and say of their progress, on a broker in memory."""

import asyncio
import contextvars
import logging
import math
import os
import re
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from types import SimpleNamespace
from typing import Any

import pytest

import taskq
from taskq import Again, Gap, Progress, current_task
from taskq.functions import output
from taskq.messages.output import LOST
from taskq.testing import Broker
from taskq.worker.output import backlog
from tests.integration.workflows.conftest import Work, error_of

log = logging.getLogger("shop")


@pytest.fixture(autouse=True)
def _logging(caplog: pytest.LogCaptureFixture) -> Iterator[None]:
    caplog.set_level("INFO")
    handlers = logging.root.handlers[:]
    yield
    logging.root.handlers[:] = handlers


def write(*texts: str) -> None:
    for text in texts:
        current_task().write(text)


def ran(broker: Broker, app: taskq.App, function: Callable[[], Any], **options: Any) -> Any:
    handle = app.task(**{"max_retries": 0, "backoff": 0, **options})(function).submit()
    broker.run(app)
    return handle


def by_step(handle: taskq.Handle) -> list[Any]:
    return [(one.step, one) if isinstance(one, str) else one for one in handle.stream(timeout=5)]


def lines(handle: taskq.Handle) -> list[tuple[int, str]]:
    return [(line.attempt, line.text.partition(" ")[2]) for line in handle.logs().lines]


def test_odd_texts(broker: Broker, app: taskq.App) -> None:
    huge = "a" + "€" * 100_000

    def odd() -> None:
        write("", "\udc80", "\x00")
        print("a", 1, file=current_task(), flush=True)
        write(huge)
        for wrong, text in (b"x", "not bytes; decode it first"), (None, "not NoneType"):
            with pytest.raises(TypeError, match=f"text: must be a string, {text}"):
                write(wrong)

    handle = ran(broker, app, odd)
    handle.result(0)
    pieces = list(handle.stream())
    assert pieces[:6] == ["\\udc80", "\x00", "a", " ", "1", "\n"]
    assert (len(pieces), "".join(pieces[6:])) == (11, huge)


@pytest.mark.parametrize(
    ("done", "of", "error"),
    [
        (math.nan, None, "done: must be a number from 0 to 2**63 - 1, not nan"),
        (-1, 5, "done: must be a number from 0 to 2**63 - 1, not -1"),
        (1, math.inf, "of: must be a number from"),
        (10**400, None, "done: must be a number from"),
        ("4", None, "done: must be a number, not str"),
        (None, None, "done: must be a number, not NoneType"),
        (1, True, "of: must be a number, not bool"),
    ],
)
def test_invalid_progress(broker: Broker, app: taskq.App, done: Any, of: Any, error: str) -> None:
    assert error in error_of(ran(broker, app, lambda: current_task().progress(done, of=of)))


@pytest.mark.parametrize(
    ("done", "of"), [(40, 100), (0, 0), (7, 5), (Decimal("0.5"), None), (2**63 - 1, None)]
)
def test_the_last_progress_stays(broker: Broker, app: taskq.App, done: Any, of: Any) -> None:
    def fails() -> None:
        for number in range(1000):
            current_task().progress(number, of=1000)
        current_task().progress(done, of=of)
        raise ValueError

    assert ran(broker, app, fails).status().progress == Progress(done, of)


def test_a_piece_is_read_while_its_run_goes_on(broker: Broker, app: taskq.App) -> None:
    def waits() -> list[str]:
        stream, seen = app.handle(current_task().id).stream(timeout=30), []
        for text in "ab":
            write(text)
            seen.append(next(stream))
        return [*map(str, seen)]

    assert ran(broker, app, waits).result(0) == ["a", "b"]


@pytest.mark.parametrize("error", [ValueError(), taskq.Retry(after=0), taskq.Pause("api", 0)])
def test_a_second_run_says_so(broker: Broker, app: taskq.App, error: Exception) -> None:
    runs = []

    async def twice() -> None:
        runs.append(len(runs))
        await current_task().write_async(f"a{runs[-1]}")
        write(f"b{runs[-1]}")
        if len(runs) == 1:
            raise error

    handle = ran(broker, app, twice, max_retries=1)
    assert list(handle.stream(timeout=5)) == ["a0", "b0", Again(), "a1", "b1"]


def test_a_hook_that_calls_the_function_twice(broker: Broker, app: taskq.App) -> None:
    @app.around_run
    def twice(run: taskq.TaskContext, call_next: Callable[[], Any]) -> Any:
        try:
            return call_next()
        except ValueError:
            return call_next()

    calls = []

    def flaky() -> None:
        calls.append(write("a"))
        if len(calls) % 2:
            raise ValueError

    async def coroutine() -> None:
        flaky()

    for function in flaky, coroutine:
        assert list(ran(broker, app, function).stream()) == ["a", Again(), "a"]


def test_threads_of_a_run(broker: Broker, app: taskq.App, caplog: Any) -> None:
    left = []

    def threads() -> None:
        left.append(task := current_task())
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(lambda name: [task.write(f"{name}{n}") for n in range(500)], "abcd"))

    handle = ran(broker, app, threads)
    left[0].write("late")
    ran(broker, app, lambda: write("next"))
    pieces = list(handle.stream())
    for name in "abcd":
        assert [one for one in pieces if one[0] == name] == [f"{name}{n}" for n in range(500)]
    assert len(pieces) == 2000
    assert "A run wrote after it had ended" in caplog.text


def test_batches(broker: Broker, app: taskq.App) -> None:
    @app.task(batch=5, keep_logs=True)
    def many(names: list[str]) -> None:
        write("all")
        log.info("batch")
        for member, name in zip(current_task().batch, names, strict=True):
            member.write(name)
            member.progress(1, of=1)

    handle = many.submit("tea")
    broker.run(app)
    assert list(handle.stream()) == ["all", "tea"]
    assert (handle.status().progress, lines(handle)) == (Progress(1, 1), [(1, "INFO shop: batch")])


class TestAFastWriter:
    @pytest.fixture(autouse=True)
    def _small(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(output, "AHEAD_MAX", 10_000)
        monkeypatch.setattr(output, "ASK_WEIGHT", 1_000)
        monkeypatch.setattr(output, "LOOK_SECS", 0.001)
        monkeypatch.setattr(backlog, "PIECES_WEIGHT_MAX", 20_000)
        monkeypatch.setattr(backlog, "INTERVAL_SECS", 0.001)

    TEXTS = tuple(f"{number:100}" for number in range(1000))

    def test_waits_in_a_thread(self, broker: Broker, app: taskq.App) -> None:
        assert tuple(ran(broker, app, lambda: write(*self.TEXTS)).stream()) == self.TEXTS

    def test_waits_in_write_async(self, broker: Broker, app: taskq.App) -> None:
        async def fast() -> None:
            for text in self.TEXTS:
                await current_task().write_async(text)

        assert tuple(ran(broker, app, fast).stream()) == self.TEXTS

    def test_loses_old_pieces_in_a_coroutine(
        self, broker: Broker, app: taskq.App, caplog: Any, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        has_left, take = threading.Event(), backlog.Backlog.take

        def noting(self: backlog.Backlog, now: float) -> Any:
            taken = take(self, now)
            has_left.set()
            return taken

        monkeypatch.setattr(backlog.Backlog, "take", noting)

        async def fast() -> None:
            with broker._lock:  # the cluster answers nothing
                write(self.TEXTS[0])
                assert has_left.wait(5)  # a write that left later would take some of the rest
                write(*self.TEXTS[1:])

        items = list(ran(broker, app, fast).stream())
        kept = tuple(items[items.index(Gap()) + 1 :])
        assert 100 < len(kept) < 200
        assert kept == self.TEXTS[-len(kept) :]
        assert caplog.text.count("write_async") == 1


class TestWorkflows:
    def test_each_step_writes_once(self, app: taskq.App, work: Work, broker: Broker) -> None:
        calls = []

        def flaky() -> None:
            calls.append(write(f"try {len(calls)}"))
            if len(calls) == 1:
                raise ValueError

        @app.workflow(backoff=0)
        def flow() -> None:
            taskq.step("one", write, "a", "b")
            current_task().progress(1, of=2)
            taskq.sleep("nap", 5)
            taskq.step("two", flaky)
            current_task().progress(2, of=2)

        handle = flow.submit()
        work()
        assert handle.status().progress == Progress(1, 2)
        broker.advance(5)
        work()
        assert by_step(handle) == [
            *[("one", "a"), ("one", "b")],
            *[("two", "try 0"), Again("two"), ("two", "try 1")],
        ]
        assert handle.status().progress == Progress(2, 2)

    def test_pieces_are_stored_before_the_result(self, app: taskq.App, work: Work) -> None:
        @app.workflow
        def flow() -> None:
            taskq.step("one", write, *"abc")
            stream = app.handle(current_task().id).stream(timeout=0)
            assert [next(stream) for _ in "abc"] == [*"abc"]

        handle = flow.submit()
        work()
        handle.result(0)

    def test_branches(self, app: taskq.App, work: Work) -> None:
        async def talk(name: str) -> None:
            for number in range(300):
                write(f"{name}{number}")
                await asyncio.sleep(0)

        @app.workflow
        async def flow() -> None:
            await asyncio.gather(
                taskq.step_async("a", talk, "a"),
                taskq.step_async("b", talk, "b"),
                taskq.step_async("c", write, "c0"),
            )

        handle = flow.submit()
        work()
        items = by_step(handle)
        for name, count in ("a", 300), ("b", 300), ("c", 1):
            assert [text for step, text in items if step == name] == [
                f"{name}{number}" for number in range(count)
            ]

    def test_only_inside_steps(self, app: taskq.App, work: Work) -> None:
        @app.workflow
        def flow() -> None:
            write("outside")

        handle = flow.submit()
        assert work() == 1
        assert "write() works only inside the function of a step" in error_of(handle)
        with pytest.raises(RuntimeError, match="only inside"):
            flow()

    def test_threads_of_steps(self, app: taskq.App, broker: Broker) -> None:
        left = []

        def in_thread() -> None:
            left.append(contextvars.copy_context())
            thread = threading.Thread(target=current_task().write, args=("a",))
            thread.start()
            thread.join()

        @app.workflow
        def flow() -> None:
            taskq.step("one", in_thread)
            with pytest.raises(RuntimeError, match="after the step 'one' ended"):
                left[0].run(write, "late")

        handle = flow.submit()
        broker.run(app)
        handle.result(0)
        assert by_step(handle) == [("one", "a")]

    def test_a_direct_call_discards_it(self, app: taskq.App, broker: Broker) -> None:
        @app.task
        def child() -> int:
            write("child")
            return current_task().attempt

        @app.task
        async def coroutine() -> str:
            write("coroutine")
            return "b"

        @app.workflow
        def flow() -> list[Any]:
            current_task().progress(1)
            taskq.step("one", write, "a")
            return [child.submit().result(), coroutine.submit().result()]

        assert flow() == [1, "b"]

        def outer() -> None:
            flow()

        assert list(ran(broker, app, outer).stream()) == ["a", "child", "coroutine"]


class TestKeptLogs:
    def test_by_attempt_with_tracebacks(self, broker: Broker, app: taskq.App) -> None:
        def logs() -> None:
            log.debug("below the level of the logger")
            log.info("attempt %d", current_task().attempt)
            outsider = threading.Thread(target=contextvars.Context().run, args=(log.error, "other"))
            outsider.start()
            outsider.join()
            if current_task().attempt == 1:
                try:
                    raise KeyError("tea")
                except KeyError:
                    log.exception("no stock")
                    raise

        handle = ran(broker, app, logs, keep_logs=True, max_retries=1)
        log.info("after the run")
        first, error, second = lines(handle)
        assert (first, second) == ((1, "INFO shop: attempt 1"), (2, "INFO shop: attempt 2"))
        assert re.fullmatch(r"ERROR shop: no stock\nTraceback .*KeyError: 'tea'", error[1], re.S)
        assert re.match(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z ", handle.logs().lines[0].text)
        assert list(handle.stream()) == []

    def test_the_task_overrides_the_app(self, broker: Broker) -> None:
        with taskq.App(broker.url, keep_logs="warning") as app:
            for option, count in (None, 1), (True, 2), (False, 0), (logging.ERROR, 0):
                both = lambda: [log.info("a"), log.warning("b")]  # noqa: E731
                handle = ran(broker, app, both, name=str(option), keep_logs=option)
                assert len(lines(handle)) == count

    @pytest.mark.parametrize("wrong", ["loud", -1, 1.5])
    def test_an_invalid_option(self, app: taskq.App, wrong: Any) -> None:
        for make in lambda: taskq.App(keep_logs=wrong), lambda: app.task(keep_logs=wrong)(write):
            with pytest.raises(ValueError, match="keep_logs: must be True, False or a level"):
                make()

    def test_the_copies_for_a_batch_are_bounded(self) -> None:
        put = []
        outlet = SimpleNamespace(process=os.getpid(), put=lambda *item: put.append(item[-1]))
        member = output.RunOutput(taskq.TaskContext(bytes(16), 1, "q", "f", 1, {}), outlet)
        for _ in range(100):
            member.log("x" * 1000, copies=1000)
        assert put == [b"x" * 1000] * 4 + [LOST]

    def test_a_flood_keeps_the_end_and_the_output(self, broker: Broker, app: taskq.App) -> None:
        def flood() -> None:
            write("a")
            for number in range(30):
                log.info("%s \udc80 %d", "€" * 30_000, number)
            write("b")

        logging.root.handlers.clear()
        logging.root.addHandler(logging.NullHandler())
        handle = ran(broker, app, flood, keep_logs=True)
        kept = handle.logs()
        assert kept.dropped
        assert re.search(r"€ \[[\d,]+ bytes left out\] €+ \\udc80 29$", kept.lines[-1].text)
        assert list(handle.stream()) == ["a", "b"]
