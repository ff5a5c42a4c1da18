"""A worker with `--preload` imports the app once, and forks its pool processes on demand."""

import os
import signal
import socket
from pathlib import Path

import pytest

import taskq
from tests.waiting import until

pytestmark = pytest.mark.lengthy

SHOP = """
import asyncio, atexit, ctypes, random, subprocess, sys, time

app = taskq.App(queue=os.environ["Q"])
RELEASE = "old"

def note(text):
    with open("notes", "a") as file:
        file.write(f"{text} {os.getpid()}\\n")

def wait_for(name):
    while not os.path.exists(name):
        time.sleep(0.01)

note("import")
atexit.register(note, "exit-of-import")

@app.on_process_start
def lifespan():
    note("start")
    atexit.register(note, "exit-of-hook")
    yield
    note("stop")

@app.task(name="about")
def about():
    return dict(pid=os.getpid(), parent=os.getppid(), release=RELEASE, random=random.random())

@app.task(name="wait")
def wait():
    note("waits")
    wait_for("go")
    return os.getpid()

@app.task(name="wait_async")
async def wait_async():
    note("waits")
    await asyncio.to_thread(wait_for, "go")
    return os.getpid()

@app.task(name="crash")
def crash():
    start_others()
    os.kill(os.getpid(), 9)

@app.task(name="hang")
def hang():
    start_others()
    note("waits")
    ctypes.PyDLL(None).system(b"sleep 600")  # keeps the interpreter lock

@app.task(name="nap")
def nap():
    try:
        time.sleep(600)
    except taskq.SoftTimeout:
        return "interrupted"

def start_others():
    program = subprocess.Popen(["sleep", "600"], start_new_session=True)
    forked = os.fork()
    if not forked:
        time.sleep(600)
        os._exit(0)
    with open("notes", "a") as file:
        file.write(f"other {program.pid}\\nother {forked}\\n")
"""


def noted(lab, kind):
    """The ids of the processes that have left this note."""
    path = lab.folder / "notes"
    lines = path.read_text().splitlines() if path.exists() else []
    return [int(line.split()[1]) for line in lines if line.startswith(f"{kind} ")]


def is_alive(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


def work(lab, *options, shop=SHOP):
    lab.write(shop=shop)
    return lab.work("shop:app", "--preload", *options)


def test_replacements_run_the_release_of_the_only_import(lab):
    worker = work(lab, "--concurrency=1", "--max-tasks-per-child=1")
    answers = [lab.result("about")]
    lab.write(shop=SHOP.replace('"old"', '"pulled, but not deployed"'))
    answers += [lab.result("about") for _ in range(3)]
    worker.terminate()
    assert worker.wait(60) == 0

    pids = {answer["pid"] for answer in answers}
    assert len(pids) == 4
    assert {answer["release"] for answer in answers} == {"old"}
    assert len({answer["random"] for answer in answers}) == 4
    assert noted(lab, "import") == [worker.pid]
    assert set(noted(lab, "exit-of-import")) <= {worker.pid}
    started = set(noted(lab, "start"))
    assert pids <= started
    assert worker.pid not in started
    assert pids <= set(noted(lab, "stop"))
    assert pids <= set(noted(lab, "exit-of-hook"))
    assert not is_alive(answers[0]["parent"])


def test_the_pool_follows_the_demand(lab):
    impatient = """
from taskq.worker.executors.pool import demand
demand.IDLE_SECS = demand.IDLE_TIMES_START = 0
demand.CHECK_SECS = 0.05
"""
    work(lab, "--concurrency=100", shop=SHOP + impatient)
    lab.result("about")
    assert len(noted(lab, "start")) <= 2
    handles = [lab.submit(name) for name in ("wait", "wait_async") * 3]
    until(lambda: len(noted(lab, "waits")) == 6)
    (lab.folder / "go").touch()
    assert len({handle.result(timeout=30) for handle in handles}) == 6
    until(lambda: sum(map(is_alive, noted(lab, "start"))) == 2)
    assert lab.result("about")


def test_the_pool_never_exceeds_the_concurrency(lab):
    work(lab, "--concurrency=3")
    handles = [lab.submit("wait") for _ in range(5)]
    until(lambda: len(noted(lab, "waits")) == 3)
    (lab.folder / "go").touch()
    assert len({handle.result(timeout=30) for handle in handles}) <= 3
    assert len(noted(lab, "start")) == 3


def test_a_crash_is_reported_and_ends_what_the_task_has_started(lab):
    work(lab, "--concurrency=1")
    with pytest.raises(taskq.TaskFailed, match=r"ended by signal 9 \(SIGKILL\)"):
        lab.result("crash")
    assert len(noted(lab, "other")) == 2
    until(lambda: not any(map(is_alive, noted(lab, "other"))))
    assert lab.result("about")


def test_a_run_that_ignores_its_cancellation_is_killed(lab):
    work(lab, "--concurrency=1", "--cancel-grace=0.1s")
    handle = lab.submit("hang")
    until(lambda: noted(lab, "waits"))
    handle.cancel()
    until(lambda: not any(map(is_alive, noted(lab, "waits") + noted(lab, "other"))))
    assert lab.result("about")


def test_no_process_outlives_a_killed_worker(lab):
    worker = work(lab, "--concurrency=2")
    template = lab.result("about")["parent"]
    lab.submit("hang")
    until(lambda: noted(lab, "waits") and len(noted(lab, "start")) == 2)
    worker.kill()
    until(lambda: not any(map(is_alive, [template, *noted(lab, "start"), *noted(lab, "other")])))


def test_a_signal_to_all_processes_lets_tasks_finish(lab):
    worker = work(lab, "--concurrency=1")
    about = lab.result("about")
    handle = lab.submit("wait")
    until(lambda: noted(lab, "waits"))
    for pid in (about["pid"], about["parent"], worker.pid):
        os.kill(pid, signal.SIGTERM)
    until(lambda: "Stopping" in lab.log())
    (lab.folder / "go").touch()
    assert handle.result(timeout=30) == about["pid"]
    assert worker.wait(60) == 0


def test_without_its_template_the_worker_finishes_its_tasks_and_exits(lab):
    worker = work(lab, "--concurrency=2")
    template = lab.result("about")["parent"]
    handle = lab.submit("wait")
    until(lambda: noted(lab, "waits"))
    os.kill(template, signal.SIGKILL)
    until(lambda: "(preload) has died. Stopping" in lab.log())
    (lab.folder / "go").touch()
    assert handle.result(timeout=30)
    assert worker.wait(60) == 1
    until(lambda: not any(map(is_alive, noted(lab, "start"))))


def test_a_start_hook_that_fails_stops_the_worker(lab):
    worker = work(lab, shop=SHOP + "@app.on_process_start\ndef broken(): 1 / 0\n")
    assert worker.wait(60) == 1
    assert "The on_process_start hook broken failed" in lab.log()


@pytest.mark.parametrize("options", [["--preload"], []])
def test_a_start_hook_has_no_time_limit(lab, options):
    slow = """
@app.on_process_start
def load_model():
    wait_for("go")

# The limit of the import begins to count only now, so that a busy machine cannot exceed it.
from taskq.worker.executors.pool import startup
until_ready = startup.Startup.wait
startup.START_TIMEOUT_SECS = 0.01

async def after_the_import(starting, pid):
    while not starting._has_imported:
        await asyncio.sleep(0.01)
    await until_ready(starting, pid)

startup.Startup.wait = after_the_import
"""
    lab.write(shop=SHOP + slow)
    lab.work("shop:app", "--concurrency=1", *options)
    until(lambda: "still in its on_process_start hooks" in lab.log())
    (lab.folder / "go").touch()
    assert lab.result("about")["pid"] == noted(lab, "start")[0]


def test_the_connection_of_the_import_stays_with_the_worker(lab):
    connected = """
import psutil

def sockets():
    return {connection.laddr for connection in psutil.Process().net_connections("tcp")}

app.client.ping()
CONNECTIONS = sockets()

@app.task(name="inherited")
def inherited():
    shared = CONNECTIONS & sockets()
    app.client.ping()
    return [len(CONNECTIONS), len(shared)]
"""
    work(lab, "--concurrency=1", shop=SHOP + connected)
    assert lab.result("inherited") == [1, 0]
    assert "--preload" not in lab.log()


def test_with_another_connection_each_process_opens_its_own(lab):
    with socket.create_server(("127.0.0.1", 0)) as server:
        host, port = server.getsockname()
        connected = f"""
import socket
connection = socket.create_connection(("{host}", {port}))

@app.task(name="receive")
def receive():
    return connection.recv(100).decode()
"""
        work(lab, "--concurrency=1", shop=SHOP + connected)
        server.settimeout(60)
        with server.accept()[0] as of_worker, server.accept()[0] as of_pool_process:
            of_worker.sendall(b"for the main process")
            of_pool_process.sendall(b"for the pool process")
            assert lab.result("receive") == "for the pool process"
    assert f"Connections that would be closed: {host}:{port}." in lab.log()


def test_what_is_buffered_for_a_file_is_written_once(lab):
    writing = """
report = open("report", "a")
report.write("heading\\n")

@app.task(name="add_line")
def add_line():
    report.write("line\\n")
"""
    worker = work(lab, "--concurrency=1", "--max-tasks-per-child=1", shop=SHOP + writing)
    for _ in range(2):
        lab.result("add_line")
    worker.terminate()
    assert worker.wait(60) == 0
    assert (lab.folder / "report").read_text().split() == ["heading", "line", "line"]


@pytest.mark.parametrize("afterwards", ["", "os.remove('prices')"], ids=["kept", "deleted"])
def test_each_process_reads_a_file_from_where_the_import_stopped(lab, afterwards):
    (lab.folder / "prices").write_text("heading tea rice")
    reading = f"""
prices = open("prices", "rb", buffering=0)
prices.read(len("heading "))
{afterwards}

@app.task(name="read")
def read():
    return prices.read().decode()

worker = app.worker(preload=True, concurrency=1, max_tasks_per_child=1)
print("the program read", prices.read().decode(), flush=True)
worker.run()
"""
    lab.write(shop=SHOP + reading)
    lab.start("shop.py")
    texts = [lab.result("read") for _ in range(3)]
    assert texts == ["tea rice"] * 3
    assert "the program read tea rice" in lab.log()
    assert "--preload" not in lab.log()


def test_sqlalchemy_connects_anew_but_keeps_a_database_in_memory(lab):
    connected = """
import sqlalchemy
from sqlalchemy.pool import StaticPool

on_disk = sqlalchemy.create_engine("sqlite:///shop.db")
in_memory = sqlalchemy.create_engine("sqlite://", poolclass=StaticPool)
for engine in (on_disk, in_memory):
    with engine.begin() as connection:
        connection.exec_driver_sql("create table orders (id)")
        connection.info["opened_by"] = os.getpid()

@app.task(name="inherited")
def inherited():
    with on_disk.connect() as first, in_memory.connect() as second:
        second.exec_driver_sql("select * from orders")
        return ["opened_by" in first.info, "opened_by" in second.info]
"""
    work(lab, "--concurrency=1", shop=SHOP + connected)
    assert lab.result("inherited") == [False, True]


@pytest.mark.parametrize(
    "start",
    [
        "app.worker(preload=True).run()",
        "async def main(): await app.worker(preload=True).serve()\nasyncio.run(main())",
        "import threading\nthreading.Thread(target=lambda: app.worker(preload=True).run()).start()"
        "\nwait_for('go')",
    ],
    ids=["run", "in a loop", "in a thread"],
)
def test_a_script_starts_a_worker(lab, start):
    plain_asyncio = """
@app.task(name="own_loop")
def own_loop():
    return asyncio.run(asyncio.sleep(0, "ran"))

print("printed once")
"""
    lab.write(shop=SHOP + plain_asyncio + start)
    script = lab.start("shop.py")
    assert lab.result("own_loop") == "ran"
    assert lab.result("nap", soft_timeout=0.05) == "interrupted"
    assert noted(lab, "import") == [script.pid]
    assert lab.log().count("printed once") == 1


def test_a_process_sends_its_events_to_sentry_before_it_exits(lab):
    reporting = """
import sentry_sdk

class Transport(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope): ...
    def flush(self, *_, **__):
        note("flush")

sentry_sdk.init("http://key@127.0.0.1/1", transport=Transport, default_integrations=False)
"""
    work(lab, "--concurrency=1", "--max-tasks-per-child=1", shop=SHOP + reporting)
    pid = lab.result("about")["pid"]
    until(lambda: pid in noted(lab, "flush"))


def test_a_worker_that_is_never_run_lets_its_program_exit(lab):
    lab.write(shop=SHOP + "worker = app.worker(preload=True)\n")
    assert lab.start("-W", "error", "shop.py").wait(60) == 0
    assert lab.log() == ""


def test_the_option_is_refused_where_there_is_no_fork(monkeypatch):
    monkeypatch.delattr(os, "fork")
    with pytest.raises(taskq.WorkerError, match=r"preload needs os\.fork"):
        taskq.Worker(None, print, "work", preload=True)


def test_the_option_is_refused_under_gevent(lab):
    worker = work(lab, shop="from gevent import monkey; monkey.patch_all()\n" + SHOP)
    assert worker.wait(60) == 2
    assert "preload cannot be used in a program that gevent has patched" in lab.log()
