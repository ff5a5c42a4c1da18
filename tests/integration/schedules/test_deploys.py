"""Deploys with real files, workers and a node."""

import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

import taskq
from chaos.live.released import RELEASES, NoHistory
from chaos.live.upgrade import environment
from taskq.messages.catalogue import ListFunctions
from tests.nodes import serving_node
from tests.waiting import until

pytestmark = pytest.mark.slow

APP = "import taskq\napp = taskq.App()\n@app.task\ndef ping(): ...\n@app.task\ndef pong(): ...\n"


def periodic(name, cron="@daily", queue="default"):
    return f"@app.periodic(cron={cron!r})\n@app.task(queue={queue!r})\ndef {name}(): ...\n"


class Site:
    def __init__(self, folder, url, stack):
        self.folder, self.url, self.stack = folder, url, stack
        self.client = stack.enter_context(taskq.Client(url))
        self.logs = []

    def build(self, release, files, date=315_532_801):
        for name, text in files.items():
            path = self.folder / release / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
            os.utime(path, (date, date))

    def start(self, release, target, says="chedules", **settings):
        """A worker that has declared."""
        self.logs.append(self.folder / f"{len(self.logs)}.log")
        with self.logs[-1].open("w") as log:
            worker = subprocess.Popen(
                [Path(sys.executable).with_name("taskq"), "worker", target, "--executor", "thread"],
                cwd=self.folder / release,
                env={**os.environ, "TASKQ_URL": self.url, **settings},
                stdout=log,
                stderr=log,
            )
        self.stack.callback(stop, worker)
        self.wait_for(says)
        return worker

    def wait_for(self, text):
        until(lambda: text in self.log, within_secs=30, seen=lambda: self.log)

    @property
    def log(self):
        return self.logs[-1].read_text()

    @property
    def schedules(self):
        return {one.name: one.cron for one in self.client.schedules.list()}

    def has(self, *names):
        until(lambda: tuple(self.schedules) == names, within_secs=30, seen=lambda: self.schedules)

    def publishes(self, names):
        def published():
            return " ".join(one.name for one in self.client.call(ListFunctions()).functions)

        until(lambda: published() == names, within_secs=30, seen=published)


def stop(worker):
    worker.terminate()
    worker.wait(30)


@pytest.fixture
def site(tmp_path):
    with serving_node(tmp_path / "node") as node, ExitStack() as stack:
        yield Site(tmp_path, node.url, stack)


def test_older_dates_a_restart_and_a_rollback(site):
    site.build("old", {"shop.py": APP + periodic("report") + periodic("tidy")}, date=10**9)
    site.build("new", {"shop.py": APP + periodic("report", "*/45 * * * *")})
    site.build("other", {"mail.py": APP})
    site.start("other", "mail:app", says="Published")
    site.start("old", "shop:app")
    new = site.start("new", "shop:app", says="in the code: tidy")
    assert "WARNING Schedule report: */45 means minute 0" in site.log
    site.start("old", "shop:app", says="schedules of shop from a later deploy")
    site.wait_for("functions of shop from a later deploy")
    site.publishes("mail.ping mail.pong shop.ping shop.pong shop.report")
    assert site.schedules == {"report": "*/45 * * * *"}
    stop(new)
    site.has("report", "tidy")
    until(lambda: any("earlier release again" in log.read_text() for log in site.logs))
    assert site.schedules == {"report": "@daily", "tidy": "@daily"}
    site.publishes("mail.ping mail.pong shop.ping shop.pong shop.report shop.tidy")


@pytest.mark.parametrize("package", ["shop.", ""])
def test_other_modules_and_a_removed_file(site, package):
    def path(module):
        return f"{package.replace('.', '/')}{module}.py"

    files = {path("core"): APP}
    for part in ("mails", "videos"):
        files[path(part)] = f"from {package}core import app\n" + periodic(part, queue=part)
    site.build("1", files)
    site.build("2", {**files, path("core"): APP + "# changed"})
    del files[path("videos")]
    site.build("3", files)
    for part in ("mails", "videos"):
        site.start("1", f"{package}{part}:app")
        assert "WARNING" not in site.log
    site.start("2", f"{package}mails:app", says="does not import their modules: videos")
    assert list(site.schedules) == ["mails", "videos"]
    site.start("3", f"{package}mails:app", says="in the code: videos")
    assert list(site.schedules) == ["mails"]


def test_two_programs_with_one_module_name(site):
    for name in ("blog", "shop"):
        site.build(name, {"tasks.py": "import taskq\napp = taskq.App()\n" + periodic(name)})
        site.start(name, "tasks:app")
    assert "App(name=...)" in site.log
    assert list(site.schedules) == ["blog", "shop"]


def test_a_worker_with_a_long_last_task_no_longer_declares(site):
    source = f"""{APP}
import os, time

@app.task
def long():
    print("working", flush=True)
    while not os.path.exists("done"):
        time.sleep(0.05)

if os.environ["REPORTS"] == "on":
    app.periodic(ping, cron="@daily")
"""
    site.build("1", {"shop.py": source})
    old = site.start("1", "shop:app", REPORTS="on")
    handle = site.client.submit("default", b"", name="shop.long")
    site.wait_for("working")
    site.start("1", "shop:app", says="other settings still declares them: ping", REPORTS="off")
    old.terminate()
    site.wait_for("no longer in the code: ping")
    assert (site.schedules, old.poll()) == ({}, None)
    (site.folder / "1/done").touch()
    handle.result(timeout=30)


def test_both_workers_warn_of_an_app_that_serves_their_tasks(site):
    source = APP.replace("App()", "App(name=__import__('os').environ['SITE'])")
    site.build("1", {"shop.py": source})
    site.start("1", "shop:app", says="Published", SITE="production")
    warning = "Another app, production, serves the same tasks as staging in the queue default"
    site.start("1", "shop:app", says=warning, SITE="staging")
    until(lambda: "Another app, staging," in site.logs[0].read_text(), within_secs=30)


def released(version, folder):
    """Returns the environment variables with which a process runs a released version."""
    try:
        return environment(RELEASES[version].unpack(folder / "packages"))
    except NoHistory as error:
        pytest.skip(str(error))


def test_a_released_worker_is_replaced_by_a_new_one(site):
    site.build("old", {"shop.py": APP + periodic("report") + periodic("tidy")})
    site.build("new", {"shop.py": APP + periodic("report")}, date=10**9)
    site.start("old", "shop:app", **released("0.6.0", site.folder))
    site.has("report", "tidy")
    site.start("new", "shop:app", says="in the code: tidy")
    site.has("report")
