"""Tasks with `at_most_once` on real nodes and workers, judged by the effects of their runs."""

import asyncio
import runpy
import signal
import sqlite3
from collections import Counter
from contextlib import closing, contextmanager
from types import SimpleNamespace

import pytest

import taskq
from taskq import TaskState, outbox
from tests.integration.app.lab import Lab
from tests.nodes import serving_node, whole_cluster
from tests.waiting import until

pytestmark = pytest.mark.slow

# This module passes the option only at each submit.
BANK = """
import signal, time
key = os.environ.get("KEY")
app = taskq.App(queue=os.environ["Q"], **({"codec": taskq.Encrypted([key])} if key else {}))

def act(label, then):
    with open("effects", "a") as file:
        file.write(label + "\\n")
    if then == "crash":
        os._exit(1)
    while then == "hold" and not os.path.exists("go"):
        time.sleep(0.01)

@app.task(name="pay")
def pay(label, then=""):
    act(label, then)

@app.task(name="pay_many", batch=3, batch_wait=30)
def pay_many(labels):
    for label in labels:
        act(label, "")
    os._exit(1)

@app.workflow(name="order")
def order():
    pay.options(at_most_once=True).submit("child", "hold").result()
"""
# This function has the option in its decorator, and the tests submit it without.
DECLARED = """
import os
import taskq
from bank import act, app

@app.task(name="charge", at_most_once=True)
def charge(label, then=""):
    act(label, then)
    if then == "postpone" and not os.path.exists("go"):
        raise taskq.Retry(after=0.1)
"""
# With this interval, the cluster notices a killed worker within two seconds.
HEARTBEAT = "--heartbeat-interval=1"
REASON = "not run again (at_most_once): "


class Bank:
    """The app, its workers, and the effects of its runs."""

    def __init__(self, lab):
        self.lab = lab
        lab.write(bank=BANK, declared=DECLARED)
        (lab.folder / "effects").touch()
        self.module = SimpleNamespace(**runpy.run_path(str(lab.folder / "bank.py")))
        self.pay = self.module.pay.options(at_most_once=True)

    def work(self, *options, **variables):
        return self.lab.work("bank:app", HEARTBEAT, *options, **variables)

    def work_with_decorator(self, *options, **variables):
        return self.lab.work("declared:app", HEARTBEAT, "--concurrency=1", *options, **variables)

    def effects(self):
        return Counter((self.lab.folder / "effects").read_text().split())

    def await_effect(self, label):
        until(lambda: label in self.effects(), within_secs=60, seen=self.lab.log)

    def let_runs_finish(self):
        (self.lab.folder / "go").touch()

    def drain(self, *options):
        """Starts a worker, and waits until it has run everything that is ready."""
        self.let_runs_finish()
        self.work(*options)
        self.module.pay.options(priority="low").submit("last").result(timeout=60)


@contextmanager
def opened_bank(folder, url, monkeypatch):
    with closing(Lab(folder, url)) as lab:
        monkeypatch.setenv("TASKQ_URL", url)
        monkeypatch.setenv("Q", lab.queue)
        bank = Bank(lab)
        with closing(bank.module.app):
            yield bank


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with serving_node(tmp_path_factory.mktemp("node")) as node:
        yield node.url


@pytest.fixture
def bank(tmp_path, url, monkeypatch):
    with opened_bank(tmp_path, url, monkeypatch) as bank:
        yield bank


def final_status(handle):
    until(lambda: handle.status().finished, within_secs=60)
    return handle.status()


def assert_interrupted(handle, how):
    status = final_status(handle)
    assert status.state is TaskState.DEAD
    assert status.reason.startswith(REASON + how)


@pytest.mark.parametrize("executor", ["process", "thread"])
def test_a_killed_worker_loses_only_its_running_task_until_a_redrive(bank, executor):
    running = bank.pay.submit("running", "hold")
    for number in range(5):
        bank.pay.submit(str(number))
    worker = bank.work("--concurrency=1", "--prefetch=10", f"--executor={executor}")
    bank.await_effect("running")
    worker.kill()
    assert_interrupted(running, "its worker was lost")
    bank.drain("--concurrency=1")
    assert bank.effects() == dict.fromkeys(["running", *"01234", "last"], 1)

    bank.lab.client.redrive([running.id])
    running.result(timeout=60)
    assert bank.effects()["running"] == 2


def test_a_task_that_crashes_its_worker_at_once_spares_the_tasks_behind_it(bank):
    culprit = bank.pay.submit("culprit", "crash")
    for number in range(5):
        bank.pay.submit(str(number))
    bank.work("--concurrency=1", "--prefetch=10", "--executor=thread")
    assert_interrupted(culprit, "its worker was lost")
    bank.drain("--concurrency=1")
    assert bank.effects() == dict.fromkeys(["culprit", *"01234", "last"], 1)


def test_a_crashed_pool_process_is_not_retried_despite_retries(bank):
    single = bank.pay.options(max_retries=3).submit("single", "crash")
    pay_many = bank.module.pay_many.options(at_most_once=True, max_retries=3)
    members = [pay_many.submit(label) for label in "abc"]
    bank.work("--concurrency=1")
    for handle in (single, *members):
        assert_interrupted(handle, "the pool process exited with status 1")
    assert bank.effects() == dict.fromkeys(["single", *"abc"], 1)


def test_a_shutdown_ends_the_running_task_and_returns_an_unstarted_batch(bank):
    unstarted = bank.module.pay_many.options(at_most_once=True).submit("unstarted")
    running = bank.pay.submit("running", "hold")
    worker = bank.work("--concurrency=2", "--graceful-shutdown-timeout=0.1")
    bank.await_effect("running")
    worker.send_signal(signal.SIGTERM)
    assert_interrupted(running, "its worker was stopped")
    assert unstarted.status().state is TaskState.READY
    assert bank.effects() == {"running": 1}


def test_the_decorator_covers_a_plain_submit_that_crashes_its_pool_process(bank):
    handle = bank.module.app.submit("charge", "crashing", "crash")
    bank.work_with_decorator()
    assert_interrupted(handle, "the pool process exited with status 1")
    assert bank.effects() == {"crashing": 1}


@pytest.mark.parametrize("executor", ["process", "thread"])
@pytest.mark.parametrize(
    ("stop_signal", "how"),
    [(signal.SIGTERM, "its worker was stopped"), (signal.SIGKILL, "an earlier run was lost")],
)
def test_the_decorator_runs_a_backlog_once_until_a_redrive(bank, executor, stop_signal, how):
    running = bank.module.app.submit("charge", "running", "hold")
    waiting = [bank.module.app.submit("charge", label) for label in "abc"]
    options = ["--prefetch=10", f"--executor={executor}", "--graceful-shutdown-timeout=0.1"]
    worker = bank.work_with_decorator(*options)
    bank.await_effect("running")
    worker.send_signal(stop_signal)
    worker.wait(timeout=60)
    bank.let_runs_finish()
    bank.work_with_decorator(*options)
    assert_interrupted(running, how)
    for handle in waiting:
        handle.result(timeout=60)
    assert bank.effects() == dict.fromkeys(["running", *"abc"], 1)

    bank.lab.client.redrive([running.id])
    running.result(timeout=60)
    assert bank.effects()["running"] == 2


def test_workers_that_stop_under_load_lose_no_task(bank):
    handles = []
    for round_number in range(3):
        worker = bank.work("--executor=thread")
        labels = [f"{round_number}-{number}" for number in range(300)]
        # Each streak of plain tasks is long enough for the worker to prefetch again.
        tasks = ([bank.module.pay] * 90 + [bank.pay] * 10) * 3
        specs = [task.spec(label) for task, label in zip(tasks, labels, strict=True)]
        handles += bank.module.app.submit_many(specs)
        bank.await_effect(labels[80])
        worker.send_signal(signal.SIGTERM)
        worker.wait(timeout=60)
    bank.drain("--concurrency=1")
    assert {final_status(handle).state for handle in handles} == {TaskState.COMPLETED}
    assert set(bank.effects().values()) == {1}


def test_encrypted_children_schedules_and_outbox_rows_run_once(tmp_path, url, monkeypatch):
    key = taskq.Encrypted.create_key()
    monkeypatch.setenv("KEY", key)
    with opened_bank(tmp_path, url, monkeypatch) as bank:
        client = bank.lab.client
        parent = bank.module.order.submit()
        schedule = client.schedules.put("rent", bank.pay.spec("schedule", "hold"), every=3600)
        scheduled = schedule.trigger()
        with closing(sqlite3.connect(tmp_path / "outbox.db")) as database:
            outbox.create_table(database)
            row = outbox.add(database, bank.pay.spec("row", "hold"), app=bank.module.app)
            database.commit()
            outbox.flush(database, app=bank.module.app)
        worker = bank.work(KEY=key)
        for label in ("child", "schedule", "row"):
            bank.await_effect(label)
        worker.kill()
        assert_interrupted(scheduled, "its worker was lost")
        assert_interrupted(row, "its worker was lost")
        bank.let_runs_finish()
        bank.work(KEY=key)
        with pytest.raises(taskq.TaskFailed, match="at_most_once"):
            parent.result(timeout=60)
        assert bank.effects() == {"child": 1, "schedule": 1, "row": 1}


def test_no_task_runs_twice_when_the_leader_and_a_worker_are_killed(tmp_path, monkeypatch):
    with (
        whole_cluster(tmp_path / "cluster") as cluster,
        opened_bank(tmp_path, cluster.url, monkeypatch) as bank,
    ):
        running = bank.pay.submit("running", "hold")
        worker = bank.work("--concurrency=2")
        bank.await_effect("running")
        labels = [str(number) for number in range(300)]
        handles = bank.module.app.submit_many([bank.pay.spec(label) for label in labels])
        bank.await_effect("20")
        cluster.kill(asyncio.run(cluster.leader()))
        worker.kill()
        bank.drain("--concurrency=2")
        assert_interrupted(running, "its worker was lost")
        states = dict(zip(labels, [final_status(handle).state for handle in handles], strict=True))
        completed = {label for label in labels if states[label] is TaskState.COMPLETED}
        assert set(bank.effects().values()) == {1}
        assert completed <= bank.effects().keys()
        assert len(completed) > 250


def test_a_function_with_the_option_can_ask_for_another_run(bank):
    handle = bank.module.app.submit("charge", "busy", "postpone")
    bank.work_with_decorator()
    until(lambda: bank.effects()["busy"] > 1, within_secs=60, seen=bank.lab.log)
    bank.let_runs_finish()
    handle.result(timeout=60)
    assert handle.status().lease_expiries == 0
