"""Marked text goes through real nodes in every way that a value can. With encryption it is found
nowhere; without, each mark is found."""

import asyncio
import base64
import json
import re
import signal
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import httpx
import pytest

import taskq
from chaos.live.cluster import LiveCluster
from chaos.ports import free_port
from cluster.storage.leveldb.binding import plyvel
from tests.integration.app.lab import Lab
from tests.integration.backup.backed_up import fetch, reader_of
from tests.integration.encryption.conftest import NEW, OLD
from tests.waiting import until

SHOP = """
import logging

keys = os.environ.get("KEYS")
app = taskq.App(queue=os.environ["Q"], codec=taskq.Encrypted(keys.split(",")) if keys else "json")
go = taskq.Signal("go", str)

def mark(way):
    return f"hush-{way}-"

@app.task(keep_args=True)
def echo(text):
    return text

@app.task(keep_logs=True)
def tell(way):
    taskq.current_task().write(mark("output"))
    logging.getLogger("shop").warning(mark("log"))
    return mark(way)

@app.task(codec="msgpack")
async def packed(data: bytes) -> bytes:
    return data

@app.task(raw=True)
def plain(data):
    return data

@app.task(batch=2, batch_wait=0.01)
def many(texts):
    return texts

@app.task(max_retries=0)
def typed(table: dict[str, bytes]):
    pass

@app.workflow
def order(text):
    if text != mark("restart"):
        taskq.restart(mark("restart"))
    taskq.step("one", lambda: taskq.current_task().write(mark("stepoutput")) or mark("step"))
    told = [go.wait(name=name) for name in "abcd"]
    children = taskq.gather("all", [echo.spec(mark("gather"))])
    return [*told, echo.submit(mark("child")).result(), *children]

app.periodic(echo.s(mark("periodic")), every=3600, name="hourly")
"""
PROGRAM = """
import sqlite3, subprocess, sys
from taskq import outbox
from shop import *

later = echo.options(delay=3600)
later.submit(mark("waiting"))
for way in ("debounced", "debouncing"):
    echo.options(unique="d", debounce=3600).submit(mark(way))
for way in ("replaced", "replacing"):
    later.options(unique="r", on_conflict="replace").submit(mark(way))
later.options(unique=True).submit(mark("unique"))
app.schedules.put("daily", echo.s(mark("schedule")), every=86400)
with app.pipeline():
    piped = echo.submit(mark("pipeline"))
flow = order.options(unique="the order").submit(mark("workflow"))
go.send(flow, mark("signal"))
command = ["signal", "--app=shop:app", str(flow.id), "go", "--text", mark("cli")]
subprocess.run([sys.executable, "-m", "taskq.cli", *command], check=True)
database = sqlite3.connect("outbox.db")
outbox.create_table(database)
outbox.add(database, go.spec(flow, mark("rowsignal")))
outbox.add(database, go.spec("the order", mark("rowkey"), queue=order.queue, app=app))
row = outbox.add(database, echo.spec(mark("row")))
database.commit()
database.execute("VACUUM INTO 'rows.db'")
outbox.flush(database, app=app)
app.sync_schedules()
told = tell.submit("result")
wanted = {
    echo.submit(mark("argument")): mark("argument"),
    app.submit_many([echo.spec(mark("specs"))])[0]: mark("specs"),
    piped: mark("pipeline"),
    row: mark("row"),
    told: mark("result"),
    packed.submit(mark("msgpack").encode()): mark("msgpack").encode(),
    plain.submit(mark("raw").encode()): mark("raw").encode(),
    many.submit(mark("batch")): mark("batch"),
    many.submit(mark("batchtwo")): mark("batchtwo"),
    app.schedules["hourly"].trigger(): mark("periodic"),
    flow: [mark(way) for way in ("signal", "cli", "rowsignal", "rowkey", "child", "gather")],
    taskq.group(taskq.chain(tell.spec("part"), echo), echo.spec(mark("plan"))).submit():
        [mark("part"), mark("plan")],
}
for handle, value in wanted.items():
    assert handle.result(timeout=30) == value, value
assert list(told.stream()) == [mark("output")] and list(flow.stream()) == [mark("stepoutput")]
assert mark("log") in told.logs().lines[0].text
try:
    taskq.App(queue=echo.queue, codec=app.encryption or "json").submit(
        typed.name, {mark("error"): 1}
    ).result(timeout=30)
except taskq.TaskFailed as error:
    assert "argument table" in error.message
"""
DJANGO = """
import signal, threading
import django
from django.conf import settings

keys = os.environ.get("KEYS")
options = {"codec": taskq.Encrypted(keys.split(",")) if keys else None, "include": "site_tasks"}
settings.configure(
    INSTALLED_APPS=["taskq.contrib.django"],
    TASKS={"default": {"BACKEND": "taskq.contrib.django.Backend", "OPTIONS": options}},
)
django.setup()

from site_tasks import swap
from taskq.contrib.django.worker import backends

result = swap.enqueue("hush-django-")
assert swap.get_result(result.id).args == ["hush-django-"]

def stop_at_the_end():
    try:
        backends.default.handle(result.id).result(timeout=30)
    finally:
        os.kill(os.getpid(), signal.SIGTERM)

backends.default.on_process_start(lambda: threading.Thread(target=stop_at_the_end).start())
backends.default.worker(executor="thread").run()
result.refresh()
assert (result.args, result.return_value) == (["hush-django-"], "hush-djangoresult-")
"""
DJANGO_TASKS = """
import django
task = __import__("django_tasks" if django.VERSION < (6,) else "django.tasks", fromlist="_").task

@task
def swap(text):
    return text.replace("django", "djangoresult")
"""
WAYS = {
    *("argument", "result", "waiting", "specs", "pipeline", "batch", "batchtwo", "msgpack", "raw"),
    *("debounced", "debouncing", "replaced", "replacing", "unique", "periodic", "schedule"),
    *("workflow", "restart", "step", "signal", "cli", "child", "gather", "plan", "part"),
    *("output", "stepoutput", "log", "error", "django", "djangoresult"),
    *("row", "rowsignal", "rowkey"),
}


def marks_in(data: bytes) -> set[str]:
    """Also inside Base64, as REST sends bytes."""
    for text in re.findall(rb'"([A-Za-z0-9+/]{8,}={0,2})"', data):
        data += base64.b64decode(text) if len(text) % 4 == 0 else b""
    return {way.decode() for way in re.findall(rb"hush-([a-z]+)-", data)}


def contents_of(folder: Path) -> Iterator[bytes]:
    """The files, and the records of each database: LevelDB compresses them."""
    yield from (path.read_bytes() for path in folder.rglob("*") if path.is_file())
    databases = list(folder.rglob("CURRENT"))
    assert len(databases) >= 2, "the log and the state"
    for current in databases:
        with closing(plyvel.DB(str(current.parent))) as database:
            yield from (key + value for key, value in database)


def answers_of(http: httpx.Client, tasks: list[taskq.FoundTask]) -> Iterator[tuple[str, bytes]]:
    paths = [f"/v1/{name}" for name in ("search", "tasks", "dead", "failures", "schedules")]
    paths += [f"/page/view/{name}" for name in ("overview", "failures", "schedules")]
    for task in tasks:
        paths += [
            f"/v1/tasks/{task.id}{more}" for more in ("", "/details", "/steps", "/output", "/log")
        ]
        paths.append(f"/page/view/task?id={task.id}")
        if task.ended_at:  # else its stream would not end
            paths += [f"/v1/tasks/{task.id}/stream", f"/page/output/{task.id}"]
    for path in paths:
        yield (
            "REST" if path.startswith("/v1") else "page",
            http.get(path).raise_for_status().content,
        )


@pytest.mark.slow
@pytest.mark.parametrize("keys", [f"{NEW},{OLD}", ""], ids=["encrypted", "control"])
def test_where_marked_text_is_found(tmp_path: Path, keys: str) -> None:
    found: dict[str, set[str]] = {"REST": set(), "page": set()}
    with LiveCluster(tmp_path / "nodes", 3 if keys else 1) as cluster:
        door, port = cluster.nodes["n1"], free_port()
        door.settings |= {"api.enable_rest": True, "api.rest_port": port}
        cluster.start()
        asyncio.run(cluster.whole())
        with closing(Lab(tmp_path, cluster.url)) as lab:
            lab.write(shop=SHOP, program=PROGRAM, site_main=DJANGO, site_tasks=DJANGO_TASKS)
            worker = lab.work("shop:app", "--concurrency=1", KEYS=keys)
            for name in ("program.py", "site_main.py"):
                assert lab.start(name, KEYS=keys).wait(60) == 0, lab.log() + lab.log(0)
            worker.send_signal(signal.SIGTERM)
            assert worker.wait(30) == 0
            found["worker's log"] = marks_in(lab.log(0).encode()) - {"log"}
            found["outbox"] = marks_in((tmp_path / "rows.db").read_bytes())
            tasks = list(lab.client.search())
        url, as_the_page = f"http://127.0.0.1:{port}", {"Taskq-Page": "1"}
        with httpx.Client(base_url=url, headers=as_the_page, trust_env=False) as http:
            until(lambda: "rest" in json.dumps(door.addresses()))
            for place, answer in answers_of(http, tasks):
                found[place] |= marks_in(answer)
        asyncio.run(fetch(cluster.url, tmp_path / "backup"))
        for node in cluster.nodes.values():
            node.terminate()  # it writes its state
    found["backup"] = marks_in(b"".join(reader_of(tmp_path / "backup").chunks()))
    for name, node in cluster.nodes.items():
        found[name] = marks_in(b"\0".join([*contents_of(node.folder), node.log.read_bytes()]))
    if keys:
        assert {place: marks for place, marks in found.items() if marks} == {}
        return
    assert found["n1"] == WAYS
    assert found["outbox"] == {"row", "rowsignal", "rowkey"}
    assert found["worker's log"] == {"error"}
    for place in ("backup", "REST", "page"):
        assert found[place] >= {"argument", "result", "step", "signal", "output", "log"}, place
