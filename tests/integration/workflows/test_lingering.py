"""A busy workflow answers a row of asks without a replay for each, in real workers."""

from contextvars import Context

import pytest

import taskq
from taskq.workflows.runs.waiting.linger import SIGNAL_COUNT_MIN
from tests.integration.app.conftest import lab, node  # noqa: F401
from tests.integration.app.lab import Lab
from tests.integration.workflows.conftest import state_of
from tests.waiting import until

COUNTERS = """
import taskq.workflows.runs.waiting.linger
# So that only the event under test can end a wait, however slow the machine is.
taskq.workflows.runs.waiting.linger.LINGER_MS = int(os.environ.get("LINGER_MS", 50_000))

app = taskq.App(queue=os.environ["Q"])
count = taskq.Signal("count", answer=list[int])
latest = taskq.Value("latest", int)

def answer(number):
    latest.set(number)
    count.answer([number, taskq.current_task().token])

@app.workflow(name="plain")
def plain(idle=3600):
    for number, _ in enumerate(count.each(idle=idle), 1):
        answer(number)
    return number

@app.workflow(name="async")
async def coroutine():
    for number in range(1, 1000):
        await count.wait_async(timeout=3600)
        answer(await taskq.step_async("copy", int, number))

@app.task(name="other")
def other():
    return "done"
"""

count = taskq.Signal("count", answer=list[int])
latest = taskq.Value("latest", int)


class Counter:
    """A workflow whose answers are checked."""

    def __init__(self, handle: taskq.Handle) -> None:
        self.handle = handle
        self.sent_count = 0
        for _ in range(SIGNAL_COUNT_MIN):
            self.send()

    def send(self) -> None:
        count.send(self.handle)
        self.sent_count += 1

    def ask(self) -> int:
        """Returns the token of the run that has answered."""
        number, token = count.ask(self.handle, timeout=20)
        self.sent_count += 1
        assert number == latest.get(self.handle) == self.sent_count
        return token

    def make_linger(self) -> None:
        until(lambda: self.ask() == self.ask() == self.ask(), "one run answers three asks")


@pytest.mark.slow
@pytest.mark.parametrize(
    "options", [("--executor", "process", "--prefetch", "0"), ("--executor", "thread")]
)
def test_a_lingering_run_gives_way(lab: Lab, options: tuple[str, ...]) -> None:  # noqa: F811
    lab.write(counters=COUNTERS)
    worker = lab.work("counters:app", "--concurrency", "1", *options)
    for name in ("plain", "async"):
        counter = Counter(lab.submit(name))
        counter.make_linger()
        assert lab.result("other") == "done"

        counter.make_linger()
        lab.client.pause_queue(lab.queue)
        counter.send()
        until(lambda handle=counter.handle: state_of(handle) == "READY")
        assert latest.get(counter.handle) == counter.sent_count - 1
        lab.client.resume_queue(lab.queue)

        counter.make_linger()
        counter.handle.cancel()
        until(lambda handle=counter.handle: state_of(handle) == "CANCELLED")

    counter = Counter(lab.submit("plain"))
    counter.make_linger()
    worker.terminate()
    assert worker.wait(20) == 0
    assert state_of(counter.handle) == "SCHEDULED"


@pytest.mark.slow
def test_a_run_is_suspended_if_no_signal_follows(lab: Lab) -> None:  # noqa: F811
    lab.write(counters=COUNTERS)
    counters = [Counter(lab.submit(name)) for name in ("plain", "async")]
    closing = Counter(lab.submit("plain", 0.02))
    lab.work("counters:app", "--executor", "thread", LINGER_MS="100")
    assert closing.handle.result(timeout=30) == SIGNAL_COUNT_MIN
    for counter in counters:
        token = counter.ask()
        until(lambda handle=counter.handle: state_of(handle) == "SCHEDULED")
        assert counter.ask() > token


def test_no_run_lingers_in_virtual_time(app, work):
    @app.workflow
    def listener():
        for number, _ in enumerate(count.each(), 1):
            latest.set(number)

    counter = Counter(listener.submit())
    work()
    assert latest.get(counter.handle) == SIGNAL_COUNT_MIN
    assert state_of(counter.handle) == "SCHEDULED"


def test_a_cancellation_does_not_overtake_a_signal(app, broker, monkeypatch):
    """Both arrive just before the run begins to linger."""
    monkeypatch.setattr("taskq.testing.engine.StepPage", None)  # lets the broker allow lingering
    received = set()

    @app.workflow
    def listener():
        for number, _ in enumerate(count.each(), 1):
            if number == SIGNAL_COUNT_MIN and number not in received:
                Context().run(counter.send)
                Context().run(counter.handle.cancel)
            received.add(number)

    counter = Counter(listener.submit())
    broker.run(app)
    assert state_of(counter.handle) == "CANCELLED"
    assert len(received) == SIGNAL_COUNT_MIN + 1
