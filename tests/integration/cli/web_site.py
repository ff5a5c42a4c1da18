"""A FastAPI site that runs under `taskq up --web` or `taskq dev --web`."""

import contextlib
import json
import os
import signal
import uuid
from pathlib import Path

import httpx
import psutil

from chaos.ports import free_port
from tests.integration.docs.conftest import beside, marked
from tests.integration.examples.conftest import PROGRAMS, Started
from tests.waiting import until

# Nothing listens at the app's own URL, so every submit shows that the command has overridden it.
SHOP = """
import os, subprocess, time
import fastapi, taskq

web = fastapi.FastAPI()
app = taskq.App("taskq://127.0.0.1:1", queue="shop")

def wait_for_file(name):
    print("waiting for", name, flush=True)
    while not os.path.exists(name):
        time.sleep(0.02)

@app.task
def double(number):
    return 2 * number

@app.task(max_retries=0)
def crash():
    os._exit(1)

@app.task
def slow():
    wait_for_file("task-may-end")

@web.get("/double")
def double_view(number: int):
    return double.submit(number).result(timeout=50)

@web.get("/slow-task")
def slow_task_view():
    return slow.submit().id

@web.get("/slow-request")
def slow_request_view():
    wait_for_file("request-may-end")
    return double.submit(1).id

@web.get("/crash")
def crash_view():
    try:
        crash.submit().result(timeout=50)
    except taskq.TaskFailed:
        return "failed"

@web.get("/orphan")
def orphan_view():
    subprocess.run("true & true &", shell=True)

@web.get("/environment")
def environment_view():
    return dict(os.environ)
"""
UVICORN = "uvicorn shop:web --port {port}"


class WebSite:
    """The site's folder, and the command that runs it."""

    def __init__(self, home: Path):
        self.folder = home / "app"
        self.folder.mkdir()
        (self.folder / "shop.py").write_text(SHOP)
        self.port = free_port()
        self.command = None
        self._mark = uuid.uuid4().hex

    def start(self, *words, web=UVICORN, wrapper=(), **variables):
        """Starts `WRAPPER taskq WORDS --web WEB`, without waiting for it."""
        options = ["--port=0", "--json", "--data=../data", "--concurrency=2"]
        web_command = web.format(port=self.port)
        environment = os.environ | {
            "PATH": beside(),
            "TASKQ_TEST_MARK": self._mark,
            "TASKQ_MONITORING__PROMETHEUS_PORT": "0",
        }
        command = [*wrapper, *PROGRAMS["taskq"], *words, *options, "--web", web_command]
        self.command = Started(command, self.folder, environment | variables)

    def begin_reload(self):
        """Starts `taskq reload`, and returns that command while it runs."""
        command = [*PROGRAMS["taskq"], "reload", "--data=../data"]
        return Started(command, self.folder, os.environ | {"TASKQ_TEST_MARK": self._mark})

    def get(self, path):
        """Returns the JSON of a successful response, or None if the server does not answer."""
        try:
            response = httpx.get(f"http://127.0.0.1:{self.port}{path}", timeout=55)
        except httpx.TransportError:
            return None
        return response.raise_for_status().json()

    def wait_until_tasks_run(self):
        self.until(lambda: self.get("/double?number=21") == 42)

    def events(self, name):
        lines = [line for line in self.command.log.splitlines() if line.startswith('{"event"')]
        return [event for event in map(json.loads, lines) if event["event"] == name]

    def child(self, text, parent=None):
        """Returns the only living child of the command that has `text` in its command line."""
        children = (parent or psutil.Process(self.command.process.pid)).children()
        (found,) = [child for child in children if text in command_line_of(child)]
        return found

    def processes(self):
        """Returns the ids of all living processes that the command has started."""
        return marked(self._mark)

    def until(self, condition):
        return until(condition, within_secs=55, seen=lambda: self.command.log[-6000:])

    def wait_for_log(self, text):
        self.until(lambda: text in self.command.log)

    def wait_for_exit(self):
        """Returns the command's exit code, once none of its processes is left."""
        self.until(lambda: self.command.process.poll() is not None)
        self.until(lambda: not self.processes())
        return self.command.process.returncode

    def close(self):
        if self.command is not None:
            self.command.process.kill()
            self.command.process.wait()
        for pid in self.processes():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)


def command_line_of(process):
    """Returns a process's command line, or an empty string if it has exited."""
    try:
        return " ".join(process.cmdline())
    except psutil.NoSuchProcess:
        return ""
