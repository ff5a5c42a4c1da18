"""The option `total_timeout` with real nodes and workers, judged by what the tasks do.

The app is encrypted. Its tasks append their effects to the file `effects`.
"""

import asyncio
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

import taskq
from taskq import outbox
from tests.integration.app.lab import Lab
from tests.nodes import whole_cluster
from tests.waiting import until

pytestmark = pytest.mark.slow

KEY = taskq.Encrypted.create_key()
LIMIT_SECS = 4
REASON = "total_timeout of 4000 ms ran out"
BANK = f"""
import asyncio

app = taskq.App(queue=os.environ["Q"], codec=taskq.Encrypted([{KEY!r}]))

def record(effect):
    with open("effects", "a") as file:
        file.write(effect + "\\n")

@app.task(name="ping")
def ping():
    return "pong"

@app.task(name="charge")
def charge(card):
    if os.path.exists("bank is up"):
        return "charged " + card
    record("charge " + str(taskq.current_task().id))
    raise ConnectionError("503")

@app.task(name="hang")
async def hang():
    record("begun")
    try:
        await asyncio.Event().wait()
    finally:
        record("stopped")

@app.task(name="refund")
def refund(card):
    record("refund " + card)

@app.workflow(name="order")
def order(card):
    taskq.undo(refund.spec(card))
    hang.submit().result()
    record("shipped")
"""
ENDLESS_RETRIES = {"max_retries": 1_000, "backoff": 0.1, "backoff_max": 0.1}


class Bank:
    """The app `BANK` in a lab, with a client that has the app's key."""

    def __init__(self, lab: Lab, url: str) -> None:
        self.lab = lab
        self.app = taskq.App(url, queue=lab.queue, codec=taskq.Encrypted([KEY]))
        lab.write(bank=BANK)
        (lab.folder / "effects").touch()

    def start_worker(self, *options: str):
        """Starts a worker, and returns its process once it has run a task."""
        worker = self.lab.work("bank:app", "--executor=coroutine", *options)
        self.app.by_name("ping").submit().result(timeout=30)
        return worker

    def limited(self, name: str, **options):
        return self.app.by_name(name).options(total_timeout=LIMIT_SECS, **options)

    def effects(self) -> list[str]:
        return (self.lab.folder / "effects").read_text().splitlines()


@pytest.fixture
def bank(lab: Lab, node: str) -> Iterator[Bank]:
    bank = Bank(lab, node)
    with bank.app:
        yield bank


def reason_of_dead(handle: taskq.Handle) -> str:
    with pytest.raises(taskq.TaskFailed) as raised:
        handle.result(timeout=50)
    return raised.value.message


def test_a_running_task_is_stopped_and_not_retried(bank: Bank) -> None:
    bank.start_worker()
    handle = bank.limited("hang", **ENDLESS_RETRIES).submit()
    assert reason_of_dead(handle) == REASON
    assert bank.effects() == ["begun", "stopped"]


def test_retries_end_and_a_redrive_runs_with_the_arguments(bank: Bank) -> None:
    bank.start_worker()
    handle = bank.limited("charge", **ENDLESS_RETRIES).submit("4711")
    reason = reason_of_dead(handle)
    assert reason.startswith(REASON)
    assert "ConnectionError: 503" in reason
    assert len(bank.effects()) <= handle.status().attempt

    (bank.lab.folder / "bank is up").touch()
    bank.app.client.redrive([handle.id])
    assert handle.result(timeout=30) == "charged 4711"


def test_a_workflow_is_undone_although_its_worker_and_the_leader_are_killed(tmp_path: Path) -> None:
    with whole_cluster(tmp_path / "cluster") as cluster, closing(Lab(tmp_path, cluster.url)) as lab:
        bank = Bank(lab, cluster.url)
        with bank.app:
            bank.app.client.create_queue(lab.queue, lease=3)
            worker = bank.start_worker()
            handle = bank.limited("order").submit("4711")
            until(lambda: "begun" in bank.effects())
            worker.kill()
            cluster.kill(asyncio.run(cluster.leader()))
            until(lambda: handle.status().cancel_requested, within_secs=40)
            bank.start_worker()
            reason = reason_of_dead(handle)
    assert reason.startswith(REASON)
    assert bank.effects().count("begun") == 1
    assert bank.effects()[-1] == "refund 4711"
    assert "shipped" not in bank.effects()


def test_a_task_from_the_outbox_has_its_time_from_its_arrival(bank: Bank) -> None:
    path = bank.lab.folder / "shop.db"
    with closing(sqlite3.connect(path)) as connection, connection:
        outbox.create_table(connection)
        handle = outbox.add(connection, bank.limited("hang").spec())
    # The row waits for as long as the limit, because no relay runs yet.
    reason_of_dead(bank.limited("hang").submit())
    bank.start_worker(f"--outbox=sqlite:///{path}")
    assert reason_of_dead(handle) == REASON
    assert bank.effects() == ["begun", "stopped"]


def test_each_run_of_a_schedule_has_its_own_time(bank: Bank) -> None:
    bank.start_worker()
    schedule = bank.app.client.schedules.put(
        bank.lab.queue, bank.limited("hang").spec(), every=1, overlap="skip"
    )
    try:
        until(lambda: len(bank.effects()) >= 4, within_secs=50)
    finally:
        schedule.delete()
    assert bank.effects()[:4] == ["begun", "stopped"] * 2
