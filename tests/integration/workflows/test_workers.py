"""Workflows in real workers, with each executor, on a real node."""

from uuid import UUID

import pytest

import taskq
from taskq.messages.steps import ReadSteps
from tests.integration.app.conftest import lab, node  # noqa: F401
from tests.integration.app.lab import Lab
from tests.integration.workflows.conftest import state_of
from tests.waiting import until

pytestmark = pytest.mark.slow

SHOP = """
import asyncio, logging, signal, time
app = taskq.App(queue=os.environ["Q"])
go = taskq.Signal("go", str)

def note(line):
    with open("effects", "a") as file:
        file.write(line + "\\n")

app.on_failure(lambda run, error: note(f"failure {type(error).__name__}"))

@app.task(name="double")
def double(number: int) -> int:
    return 2 * number

@app.workflow(name="tree")
def tree(depth):
    size = len(taskq.step("large", lambda: "x" * 300_000))
    if not depth:
        return double.submit(size).result()
    return sum(taskq.gather("below", [tree.spec(depth - 1)] * 2))

@app.workflow(name="branches")
async def branches():
    logging.getLogger("shop").info("branching out")
    taskq.Value("large", str).set("x" * 300_000)
    return await asyncio.gather(
        go.wait_async(), double.submit(4), taskq.sleep_async("nap", 0.02),
        taskq.step_async("slow", asyncio.sleep, 0.05, "slept"),
    )

def charge(secs):
    open("begun", "w").close()
    end = time.monotonic() + secs
    while not os.path.exists("go on") and time.monotonic() < end:
        time.sleep(0.01)

@app.workflow(name="order")
async def order():
    await taskq.step_async("charge", charge, 30)
    try:
        await taskq.step_async("ship", note, "ship")
    except taskq.CancelRequested:
        await taskq.step_async("refund", note, "refund")
        raise

def slow_charge():
    charge(30)
    note(f"charge {taskq.current_task().is_cancelled}")

def refund():
    note(f"refund {taskq.current_task().is_cancelled}")

async def slow_charge_async():
    await asyncio.to_thread(slow_charge)

@app.workflow(name="saga")
def saga():
    taskq.step("charge", slow_charge)
    try:
        taskq.step("ship", note, "ship")
    except taskq.CancelRequested:
        taskq.step("refund", refund)
        raise

@app.workflow(name="saga async")
async def saga_async():
    await taskq.step_async("charge", slow_charge_async)
    try:
        await taskq.step_async("ship", note, "ship")
    except taskq.CancelRequested:
        await taskq.step_async("refund", refund)
        raise

@app.task(name="pay")
async def pay():
    await slow_charge_async()

undo_charge = app.task(name="refund")(refund)

@app.workflow(name="pays by a child")
def pays_by_a_child():
    taskq.undo(undo_charge.spec())
    pay.submit().result()

def endless_charge():
    try:
        charge(30)
    finally:
        note("charge ends")

@app.workflow(name="pays too slowly")
async def pays_too_slowly():
    taskq.undo(undo_charge.spec())
    await taskq.step_async("charge", endless_charge)

@app.workflow(name="hangs")
def hangs():
    try:
        taskq.step("first", int)
        taskq.step("charge", charge, 30)
    except taskq.StepFailed as error:
        return error.type
    except taskq.RunStopped:
        note("stopped")
        raise

@app.workflow(name="long")
def long():
    taskq.step("charge", lambda: note("charge") or charge(30))
    taskq.step("ship", note, "ship")

@app.workflow(name="long async")
async def long_async():
    await taskq.step_async("charge", lambda: note("charge") or charge(30))
    await taskq.step_async("ship", note, "ship")

@app.workflow(name="long branches")
async def long_branches():
    await asyncio.create_task(long_async.function())

def fork():
    if os.fork():
        os.wait()

@app.workflow(name="forks")
def forks():
    taskq.step("fork", fork)
    return taskq.step("after", int, 7)

@app.workflow(name="killed")
def killed():
    for number in range(4):
        taskq.step(f"step {number}", note, f"step {number}")
        if not os.path.exists(f"killed {number}"):
            open(f"killed {number}", "w").close()
            os.kill(os.getpid(), signal.SIGKILL)
"""
LOSES_ANSWERS = """
from taskq.client.network import direct
direct.REOPEN_SECONDS = 0
real, asked = direct.DirectSocket.ask, []

def ask(*arguments):
    asked.append(real(*arguments))
    return asked[-1] if len(asked) % 5 else direct.Miss.LOST

direct.DirectSocket.ask = ask

@app.workflow(name="quick steps")
def quick_steps():
    count = 0
    while len(asked) < 12:
        taskq.step(f"step {count}", note, str(count))
        count += 1
    return count
"""
GEVENT = "from gevent import monkey; monkey.patch_all()\n"
go = taskq.Signal("go", str)


def effects(lab: Lab) -> list[str]:  # noqa: F811
    path = lab.folder / "effects"
    return path.read_text().splitlines() if path.exists() else []


@pytest.mark.parametrize("executor", ["process", "thread"])
def test_with_one_slot(lab: Lab, executor: str) -> None:  # noqa: F811
    lab.write(shop=SHOP)
    lab.work("shop:app", "--executor", executor, "--concurrency", "1", "--cancel-grace", "0.1")
    assert lab.result("tree", 2) == 2_400_000
    assert lab.result("forks") == 7

    handle = lab.submit("branches")
    until(lambda: (why := handle.status().waits) and why.text.count("the signal") == 1)
    go.send(handle, "Ann")
    assert handle.result(30) == ["Ann", 8, None, "slept"]
    assert len(taskq.Value("large", str).get(handle)) == 300_000

    assert lab.result("hangs", soft_timeout=0.1) == "SoftTimeout"
    lab.running("hangs").cancel(force=True)
    until(lambda: effects(lab) == ["stopped"], within_secs=5)

    handle = lab.running("order")
    handle.cancel()
    assert state_of(handle) == "LEASED"
    (lab.folder / "go on").touch()
    with pytest.raises(taskq.TaskCancelled):
        handle.result(30)
    assert effects(lab) == ["stopped", "refund"]
    log = lab.log()
    assert log.count("branching out") == 1
    assert log.count("Traceback") == log.count("was stopped here")


@pytest.mark.parametrize("executor", ["process", "thread"])
@pytest.mark.parametrize("name", ["saga", "saga async"])
def test_a_cancel_never_interrupts_the_first_step(lab: Lab, executor: str, name: str) -> None:  # noqa: F811
    lab.write(shop=SHOP)
    lab.work("shop:app", "--executor", executor, "--concurrency", "2", "--cancel-grace", "0")
    handle = lab.running(name)
    handle.cancel()
    assert lab.result("double", 2) == 4  # so the worker has heard of the cancel
    (lab.folder / "go on").touch()
    with pytest.raises(taskq.TaskCancelled):
        handle.result(30)
    assert effects(lab) == ["charge True", "refund False"]  # It only sees the cancellation.


def test_no_thread_outlasts_an_undo(lab: Lab) -> None:  # noqa: F811
    lab.write(shop=SHOP)
    lab.work("shop:app", "--executor", "thread", "--concurrency", "2")
    handle = lab.running("pays by a child")
    handle.cancel()
    assert lab.result("double", 2) == 4  # so the worker has received the cancellation
    (lab.folder / "go on").touch()
    with pytest.raises(taskq.TaskCancelled):
        handle.result(30)
    assert effects(lab) == ["charge True", "refund False"]

    (lab.folder / "go on").unlink()
    with pytest.raises(taskq.TaskFailed, match="RunLost"):
        lab.submit("pays too slowly", timeout=1, max_retries=0, backoff=0).result(30)
    later = [effect for effect in effects(lab)[2:] if not effect.startswith("failure")]
    assert later == ["charge ends", "refund False"]


def test_a_worker_warns_of_unread_signals(lab: Lab) -> None:  # noqa: F811
    lab.write(shop=SHOP)
    lab.work("shop:app", "--executor", "thread")
    completed, cancelled = lab.running("long"), lab.running("order")
    for handle in (completed, cancelled):
        go.send(handle, "too late")
    cancelled.cancel()
    (lab.folder / "go on").touch()
    for handle in (completed, cancelled):
        warning = f"WARNING Task {handle.id} has ended with 1 unread signal"
        until(lambda warning=warning: warning in lab.log())
        assert handle.status().unread_signals == 1


def test_a_lone_thread_stores_steps_itself_and_repeats_lost_ones(lab: Lab) -> None:  # noqa: F811
    lab.write(shop=SHOP + LOSES_ANSWERS)
    lab.work("shop:app", "--executor", "thread")
    handle = lab.submit("quick steps")
    count = handle.result(30)
    assert effects(lab) == [str(number) for number in range(count)]
    assert lab.client.call(ReadSteps(UUID(str(handle.id)).bytes)).count == count


@pytest.mark.parametrize("executor", ["process", "thread"])
def test_under_gevent(lab: Lab, executor: str) -> None:  # noqa: F811
    lab.write(shop=GEVENT + SHOP)
    lab.work("shop:app", "--executor", executor, "--concurrency", "1")
    assert lab.result("tree", 1) == 1_200_000


@pytest.mark.parametrize(
    ("executor", "name"),
    [("process", "long"), ("thread", "long async"), ("thread", "long branches")],
)
def test_a_worker_that_stops_gives_it_back_between_steps(
    lab: Lab,  # noqa: F811
    executor: str,
    name: str,
) -> None:
    lab.write(shop=SHOP)
    worker = lab.work("shop:app", "--executor", executor, "--concurrency", "1")
    handle = lab.running(name)
    worker.terminate()
    until(lambda: "Stopping" in lab.log())
    (lab.folder / "go on").touch()
    assert worker.wait(30) == 0
    assert (state_of(handle), effects(lab)) == ("READY", ["charge"])
    lab.work("shop:app", "--executor", "thread")
    handle.result(30)
    assert effects(lab) == ["charge", "ship"]


def test_a_process_that_is_killed_after_each_step(lab: Lab) -> None:  # noqa: F811
    lab.write(shop=SHOP)
    lab.work("shop:app", "--concurrency", "2")
    lab.result("killed", max_retries=1, backoff=0)
    assert [one for one in effects(lab) if "failure" not in one] == [f"step {n}" for n in range(4)]
