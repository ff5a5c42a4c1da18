"""An app's own signal handlers, and its own use of Django, break nothing of the worker's."""

import os
import signal
import time

import pytest

from taskq import TaskFailed
from tests.waiting import until

pytestmark = pytest.mark.slow

MEDDLING = """
import asyncio, functools, pathlib, signal, sys, time
app = taskq.App(queue=os.environ["Q"])
ALL = signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP, signal.SIGALRM, signal.SIGUSR1}

def meddle():
    for number in ALL:
        signal.signal(number, lambda *_: sys.exit(3))
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_BLOCK, ALL)

def ring(*_):
    pathlib.Path("rung").touch()
    raise TimeoutError

meddle()
signal.signal(signal.SIGALRM, ring)
signal.signal(signal.SIGUSR1, lambda *_: pathlib.Path("told").touch())
app.on_process_start(meddle)
app.task(name="meddle")(meddle)

@app.task(name="nap")
def nap(secs):
    pathlib.Path("begun").touch()
    try:
        time.sleep(secs)
    except taskq.SoftTimeout:
        return "stopped"
    return os.getpid()

@app.task(name="alarm")
def alarm():
    signal.setitimer(signal.ITIMER_REAL, 0.3)

@app.task(name="late_alarm")
def late_alarm():
    # Another thread takes the signal, and the handler runs when the next task wakes this one.
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGALRM])
    signal.setitimer(signal.ITIMER_REAL, 0.3)

@app.task(name="crash")
def crash():
    os._exit(7)

def counted(function):
    @functools.wraps(function)
    def wrapper(*args):
        return function(*args)
    return wrapper

@app.task(name="wrapped")
@counted
async def wrapped():
    pathlib.Path("begun").touch()
    try:
        await asyncio.sleep(60)
    finally:
        pathlib.Path("cleaned").touch()
"""


def test_handlers_of_an_import_a_hook_and_a_task(lab):
    lab.write(meddling=MEDDLING)
    worker = lab.work("meddling:app", "--concurrency=1")
    assert lab.result("nap", 20, soft_timeout=0.1) == "stopped"
    lab.result("meddle")
    assert lab.result("nap", 20, soft_timeout=0.1) == "stopped"
    with pytest.raises(TaskFailed, match="exited with status 7"):
        lab.result("crash")

    child = lab.result("nap", 0)
    lab.result("alarm")
    until((lab.folder / "rung").exists)
    os.kill(child, signal.SIGUSR1)
    until((lab.folder / "told").exists)

    handle = lab.running("nap", 1)
    for number in (signal.SIGPIPE, signal.SIGTERM):  # to all processes, as systemd does
        os.kill(child, number)
        worker.send_signal(number)
    assert handle.result(timeout=30) == child
    assert worker.wait(30) == 0


def test_a_handler_that_raises_as_a_task_arrives(lab):
    lab.write(meddling=MEDDLING)
    lab.work("meddling:app", "--concurrency=1")
    lab.result("late_alarm")
    time.sleep(0.6)
    assert lab.result("nap", 0)
    assert (lab.folder / "rung").exists()


@pytest.mark.parametrize("executor", ["process", "thread"])
def test_a_coroutine_below_a_plain_decorator_is_stopped(lab, executor):
    lab.write(meddling=MEDDLING.replace("app.on_process_start(meddle)", ""))
    lab.work("meddling:app", "--concurrency=1", f"--executor={executor}")
    lab.running("wrapped").cancel()
    until((lab.folder / "cleaned").exists)
    (lab.folder / "cleaned").unlink()
    with pytest.raises(TaskFailed):
        lab.result("wrapped", timeout=2)
    assert (lab.folder / "cleaned").exists()


WITH_DJANGO = """
from asgiref.sync import sync_to_async
from django.db import connection
app = taskq.App(queue=os.environ["Q"])

def query():
    connection.cursor().execute("select 1")
    connection.connection.close()  # as a restart of the database does
    return "ok"

@app.task(name="query")
async def query_async():
    return await sync_to_async(query)()
"""


def test_an_async_run_does_not_get_a_broken_connection_of_django(lab):
    database = "DATABASES = {'default': {'ENGINE': 'django.db.backends.sqlite3', 'NAME': 'db'}}"
    lab.write(conf=database, shop=WITH_DJANGO)
    lab.work("shop:app", DJANGO_SETTINGS_MODULE="conf")
    assert [lab.result("query") for _ in range(3)] == ["ok"] * 3


PATCHING = """
from gevent import monkey
monkey.patch_all()
import asyncio, pathlib, time
app = taskq.App(queue=os.environ["Q"])

@app.task(name="nap")
def nap(secs):
    pathlib.Path("begun").touch()
    try:
        time.sleep(secs)
    except taskq.SoftTimeout:
        return "stopped"
    finally:
        pathlib.Path("cleaned").touch()
    return os.getpid()

@app.task(name="later")
async def later():
    await asyncio.sleep(0.01)
    return bool(await nap.options(queue="nobody").submit_async(0))
"""


def test_an_app_that_lets_gevent_patch_the_pool_process(lab):
    lab.write(patching=PATCHING)
    worker = lab.work("patching:app", "--concurrency=1")
    lab.running("nap", 60).cancel()
    until((lab.folder / "cleaned").exists)
    child = lab.result("nap", 0)
    assert lab.result("later") is True
    assert lab.result("nap", 20, soft_timeout=0.1) == "stopped"
    assert lab.result("nap", 0) == child
    worker.terminate()
    assert worker.wait(30) == 0


HANDLING = """
import signal
app = taskq.App(queue=os.environ["Q"])

def save_place(*_): pass
def reopen(*_): pass

signal.signal(signal.SIGTERM, save_place)

@app.task(name="listen")
def listen():
    signal.signal(signal.SIGHUP, reopen)
"""


def test_each_handler_that_is_replaced_is_named_once(lab):
    lab.write(handling=HANDLING)
    worker = lab.work("handling:app", "--concurrency=1")
    for _ in range(2):
        lab.result("listen")
    worker.terminate()
    worker.wait(30)
    assert lab.log().count("will not be called") == 2
    assert "SIGTERM handler save_place" in lab.log()
    assert "SIGHUP handler reopen" in lab.log()


@pytest.mark.parametrize("executor", ["process", "thread"])
def test_a_second_signal_ends_a_start_hook_that_waits(lab, executor):
    hook = "app.on_process_start(lambda: open('begun', 'w').close() or time.sleep(600))"
    lab.write(waiting=f"import time{HANDLING}{hook}")
    worker = lab.work("waiting:app", "--concurrency=1", f"--executor={executor}")
    until((lab.folder / "begun").exists)
    worker.send_signal(signal.SIGINT)
    until(lambda: "Signal again" in lab.log())
    worker.send_signal(signal.SIGINT)
    assert worker.wait(30) == 0
    assert "Traceback" not in lab.log()
