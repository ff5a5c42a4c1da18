"""A run that is killed leaves its printed text in the log, and its arguments with the hooks."""

import json

import pytest

import taskq
from tests.waiting import until

pytestmark = pytest.mark.lengthy

PRINTING = """
import ctypes, sys
app = taskq.App(queue=os.environ["Q"])

@app.task(name="report")
def report():
    print("a whole line")
    ctypes.CDLL(None).puts(b"a line from C")
    sys.stdout.buffer.write(b"a line of bytes\\n")
    print("half a line", end="")
    os.kill(os.getpid(), 9)

@app.task(name="line")
def line():
    print("a whole line")
    os.kill(os.getpid(), 9)

if __name__ == "__main__":
    app.worker(executor="thread").run()
"""


@pytest.mark.parametrize("option", ["--executor=process", "--preload", "--executor=thread"])
def test_what_a_killed_task_has_printed_is_in_the_log(lab, option):
    lab.write(printing=PRINTING)
    lab.work("printing:app", "--concurrency=1", option, PYTHONUNBUFFERED="")
    lab.submit("report")
    until(lambda: "a whole line\na line from C\na line of bytes\nhalf a line" in lab.log())


def test_the_same_in_a_thread_of_a_script(lab):
    lab.write(printing=PRINTING)
    script = lab.start("printing.py", PYTHONUNBUFFERED="")
    lab.submit("line")
    assert script.wait(60) == -9
    assert "a whole line\n" in lab.log()


HOOKED = """
import contextvars, datetime, json, signal, time

tenant = contextvars.ContextVar("tenant", default=None)
app = taskq.App(queue=os.environ["Q"], carry=[tenant])
encrypted = taskq.App(queue=os.environ["Q"], codec=taskq.Encrypted([os.environ["KEY"]]))

def note(run, error):
    is_current = taskq.current_task() is run
    fields = [repr(list(run.args)), repr(run.kwargs), tenant.get(), is_current]
    with open("failures", "a") as file:
        file.write(json.dumps([run.name, type(error).__name__, *fields]) + "\\n")

app.on_failure(note)
encrypted.on_failure(note)

def die():
    os.kill(os.getpid(), signal.SIGKILL)

@app.task(name="typed", max_retries=0)
def typed(day: datetime.date, *, copies: int):
    die()

@app.task(name="stuck", max_retries=0, timeout=2)
def stuck(document):
    while True:
        try:
            time.sleep(60)
        except taskq.RunStopped:
            pass

@app.task(name="batch", max_retries=0, batch=2, batch_wait=60)
def batch(days: list[datetime.date]):
    die()

@app.workflow(name="flow", max_retries=0)
def flow(day: datetime.date):
    taskq.sleep("pause", 0.01)
    taskq.step("die", die)

@app.task(name="large")
def large(size):
    return "x" * size

@encrypted.task(name="secret", max_retries=0)
def secret(day: datetime.date):
    die()

if __name__ == "__main__":
    day = datetime.date(2027, 1, 2)
    tenant.set("acme")
    exec(os.environ["SUBMIT"])
"""
DAY = "datetime.date(2027, 1, 2)"


def failures(lab, count):
    path = lab.folder / "failures"
    until(lambda: path.exists() and path.read_text().count("\n") >= count, within_secs=90)
    return sorted(json.loads(line) for line in path.read_text().splitlines())


@pytest.mark.slow
def test_on_failure_has_the_arguments_of_a_run_that_cannot_call_it(lab):
    key = taskq.Encrypted.create_key()
    lab.write(hooked=HOOKED)
    submit = (
        "typed.submit(day, copies=3); stuck.submit(7); flow.submit(day); large.submit(4_000_000);"
        " batch.submit(day); batch.submit(day.replace(day=3))"
    )
    assert lab.start("hooked.py", KEY=key, SUBMIT=submit).wait(60) == 0, lab.log()
    lab.work("hooked:app", "--preload", "--cancel-grace=0.1s", KEY=key)
    found = failures(lab, 6)
    assert [failure[:4] for failure in found] == [
        ["batch", "ChildProcessError", f"[{DAY}]", "{}"],
        ["batch", "ChildProcessError", "[datetime.date(2027, 1, 3)]", "{}"],
        ["flow", "ChildProcessError", f"[{DAY}]", "{}"],
        ["large", "InvalidRequest", "[4000000]", "{}"],
        ["stuck", "ChildProcessError", "[7]", "{}"],
        ["typed", "ChildProcessError", f"[{DAY}]", "{'copies': 3}"],
    ]
    assert [failure[4:] for failure in found] == [["acme", True]] * 6


def test_on_failure_has_the_decrypted_arguments(lab):
    key = taskq.Encrypted.create_key()
    lab.write(hooked=HOOKED)
    assert lab.start("hooked.py", KEY=key, SUBMIT="secret.submit(day)").wait(60) == 0, lab.log()
    lab.work("hooked:encrypted", "--concurrency=1", KEY=key)
    assert failures(lab, 1)[0][:3] == ["secret", "ChildProcessError", f"[{DAY}]"]
