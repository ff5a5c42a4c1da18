"""What a run knows in each executor: whether it is the last try, and what start hooks have set."""

import pytest

import taskq
from tests.waiting import until

pytestmark = pytest.mark.slow

PROGRAM = """
import contextvars
app = taskq.App(queue=os.environ["Q"])
pool = contextvars.ContextVar("pool")

def note(word, run):
    with open(str(run.id), "a") as file:
        file.write(f"{word.upper() if run.is_last_try else word} ")

@app.on_process_start
async def connect():
    pool.set("open")

@app.on_process_start
def scope():
    token = pool.set(pool.get())
    yield
    pool.reset(token)
    open("reset", "w").close()

@app.on_failure
def tell(run, error):
    note("hook", run)

@app.task(name="pool")
def read_pool():
    return pool.get()

@app.task(name="fail", give_up_on=KeyError)
async def fail(is_hopeless=False):
    assert pool.get() == "open"
    note("run", taskq.current_task())
    raise KeyError if is_hopeless else OSError

@app.task(name="batch", batch=2)
def batch(values):
    note("run", taskq.current_task().batch[0])
    raise OSError

@app.task(name="crash")
def crash():
    os._exit(1)

@app.task(name="large")
def large():
    return "x" * 4_000_000

@app.task(name="blocked")
def blocked():
    os.system("until grep -q 'does not stop' log0; do sleep 0.1; done")

@app.workflow(name="crashing step")
def crashing_step():
    taskq.step("first", until_last_try, True)
    taskq.step("second", os._exit, 1)

def until_last_try(succeeds):
    note("step", taskq.current_task())
    assert succeeds and taskq.current_task().is_last_try

@app.workflow(name="steps")
def steps():
    taskq.step("first", until_last_try, True)
    taskq.step("second", until_last_try, False)
"""
ONE_RETRY = {"max_retries": 1, "backoff": 0.01}


def notes_of(lab, handle):
    """What the runs and hooks of a dead task have noted, in capitals for a last try."""
    with pytest.raises(taskq.TaskFailed):
        handle.result(timeout=30)
    return (lab.folder / str(handle.id)).read_text().strip()


def noted_later(lab, handle, wanted):
    notes = lab.folder / str(handle.id)
    until(lambda: notes.exists() and notes.read_text().strip() == wanted)


@pytest.mark.parametrize("executor", ["process", "thread"])
def test_a_run_and_its_hook_know_the_last_try(lab, executor):
    lab.write(shop=PROGRAM)
    worker = lab.work("shop:app", "--concurrency=1", f"--executor={executor}")
    assert lab.result("pool") == "open"

    handle = lab.submit("fail", **ONE_RETRY)
    assert notes_of(lab, handle) == "run hook RUN HOOK"
    lab.client.redrive([handle.id])
    assert notes_of(lab, handle) == "run hook RUN HOOK run hook RUN HOOK"
    assert notes_of(lab, lab.submit("fail", True, **ONE_RETRY)) == "run HOOK"
    assert notes_of(lab, lab.submit("batch", 1, **ONE_RETRY)) == "run hook RUN HOOK"
    assert notes_of(lab, lab.submit("steps", **ONE_RETRY)) == "step hook STEP step hook STEP HOOK"
    noted_later(lab, lab.submit("large", **ONE_RETRY), "HOOK")
    if executor == "process":
        noted_later(lab, lab.submit("crash", **ONE_RETRY), "hook HOOK")
        noted_later(lab, lab.submit("crashing step", **ONE_RETRY), "step hook STEP hook HOOK")
    else:
        noted_later(lab, lab.submit("blocked", timeout=2), "HOOK")
    assert lab.result("pool") == "open"
    worker.terminate()
    until((lab.folder / "reset").exists)
