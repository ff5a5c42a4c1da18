"""`taskq backup salvage` creates a copy of a cluster in which only its lost tasks can run."""

import json
import socket
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

import taskq
from taskq import TaskState
from taskq.client.network.credential import hash_of
from taskq.limits import BATCH_COUNT_MAX, WEBHOOK_QUEUE
from tests.integration.cli.conftest import Shell
from tests.nodes import serving_node
from tests.unit.cli.documented import check
from tests.waiting import until

pytestmark = pytest.mark.slow

SHOP = """
import taskq

app = taskq.App(queue="shop")

def record(line):
    with open("done.txt", "a") as file:
        print(line, file=file)

@app.task(name="mail", queue="mails", hide_args=True)
def mail(key):
    record(f"mail {key}")

@app.workflow(name="order")
def order(key):
    taskq.step("charge", record, f"charge {key}")
    try:
        mail.submit(key).result()
    except taskq.CancelRequested:
        taskq.step("refund", record, f"refund {key}")
        raise
    taskq.step("ship", record, f"ship {key}")

@app.workflow(name="announce")
def announce():
    for queue in ("mails", "letters"):
        mail.options(queue=queue).submit(queue)
"""


class Site:
    """A running cluster, and the commands that its operator uses after a loss."""

    def __init__(self, shell: Shell, url: str, client: taskq.Client) -> None:
        self.shell = shell
        self.url = url
        self.client = client
        self.copy_folder = shell.folder / "copy" / "data"
        self.copy_folder.parent.mkdir()
        shell.environment["TASKQ_URL"] = url
        (shell.folder / "shop.py").write_text(SHOP)

    def back_up(self) -> None:
        self.shell.run("backup", "create", "night.backup")

    def salvage(self, *options: str, code: int = 0) -> dict:
        words = ("backup", "salvage", "night.backup", "--data-dir", str(self.copy_folder), "--json")
        document = json.loads(self.shell.run(*words, *options, code=code).stdout)
        return document if "error" in document else check("backup salvage", document)

    def submit_workflow(self, name: str, *arguments: str) -> uuid.UUID:
        return self.client.submit("shop", json.dumps({"args": arguments}).encode(), name=name).id

    @contextmanager
    def copy(self) -> Iterator[tuple[taskq.Client, str]]:
        with serving_node(self.copy_folder.parent) as node, taskq.Client(node.url) as client:
            yield client, node.url

    @contextmanager
    def worker(self, url: str, *queues: str) -> Iterator[None]:
        options = [f"--queue={queue}" for queue in queues]
        process = self.shell.start("worker", "shop:app", f"--url={url}", *options)
        yield
        process.terminate()
        process.wait(30)

    def done(self) -> list[str]:
        return sorted((self.shell.folder / "done.txt").read_text().splitlines())

    def start_orders(self, *keys: str) -> dict[str, uuid.UUID]:
        """Runs an order for each key, until it waits for its child in the queue `mails`."""
        ids = {key: self.submit_workflow("order", key) for key in keys}
        with self.worker(self.url, "shop"):
            wait_for(lambda: self.client.count(state="suspended").count == len(keys))
        return ids


def wait_for(condition) -> None:
    until(condition, "the tasks have run", within_secs=60)


def ids_in(client: taskq.Client, *states: str) -> set[uuid.UUID]:
    return {task.id for state in states for task in client.tasks(state=state)}


def runnable_ids(client: taskq.Client) -> set[uuid.UUID]:
    return ids_in(client, "scheduled", "retrying", "leased", "ready", "dead")


def kill_next(client: taskq.Client, queue: str) -> None:
    worker = client.worker()
    [task] = worker.claim([queue])
    worker.fail(task, "broken", retry=False)


@contextmanager
def running_site(folder: Path, settings: dict | None = None, key: str = "") -> Iterator[Site]:
    shell = Shell(folder)
    (folder / "cluster").mkdir()
    try:
        with serving_node(folder / "cluster", settings) as node:
            url = node.url.replace("://", f"://{key}@") if key else node.url
            with taskq.Client(url) as client:
                yield Site(shell, url, client)
    finally:
        shell.close()


@pytest.fixture
def receiver_url() -> Iterator[str]:
    """Provides an address for webhooks, at which nothing answers."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield f"http://127.0.0.1:{server.getsockname()[1]}"


@pytest.fixture
def site(tmp_path, receiver_url) -> Iterator[Site]:
    settings = {
        "webhooks.allowed_hosts": receiver_url,
        "webhooks.own_networks": "127.0.0.1",
        "webhooks.secret": "of these tests only",
    }
    with running_site(tmp_path, settings) as running:
        yield running


def test_only_lost_workflows_continue_and_none_undoes_or_repeats_a_step(site):
    ids = site.start_orders("purged", "deleted", "alive")
    site.client.submit("mails", json.dumps({"args": ["other"]}).encode(), name="mail")
    site.back_up()
    site.client.actions.purge([ids["purged"]])
    site.client.actions.delete([ids["deleted"]])

    document = site.salvage("--queue=shop", "--include-missing")

    assert document["kept"] == 4
    assert document["others"] == 3
    with site.copy() as (copy, url), site.worker(url, "shop", "mails"):
        wait_for(lambda: not runnable_ids(copy))
    charges = ["charge alive", "charge deleted", "charge purged"]
    assert site.done() == [*charges, "mail deleted", "mail purged", "ship deleted", "ship purged"]
    assert site.client.status(ids["alive"]).suspended


def test_a_kept_task_has_its_id_payload_and_options(site):
    options = {"priority": 7, "max_retries": 9, "unique": "u", "lane": "ann", "tags": ["order:1"]}
    task_id = site.client.submit("shop", bytes(range(256)), headers={"a": "b"}, **options).id
    before = site.client.status(task_id)
    site.back_up()
    site.client.purge_queue("shop")

    site.salvage("--queue=shop")

    with site.copy() as (copy, _):
        assert replace(copy.status(task_id), waits=None) == replace(before, waits=None)


def test_no_other_task_schedule_or_webhook_can_run_on_the_copy(site, receiver_url):
    client = site.client
    lost_id = client.submit("shop").id
    client.submit("other")
    kill_next(client, "other")
    notifying = taskq.TaskSpec(queue="other", notify=f"{receiver_url}/ended")
    client.submit_many([notifying] * (BATCH_COUNT_MAX + 1))
    client.schedules.put("tick", taskq.TaskSpec(queue="other"), every="1h")
    client.worker().claim(["other"])
    site.back_up()
    client.purge_queue("shop")

    site.salvage("--queue=shop")

    with site.copy() as (copy, _):
        assert runnable_ids(copy) == {lost_id}
        assert copy.count(queue=WEBHOOK_QUEUE, state="cancelled").count == BATCH_COUNT_MAX + 1
        assert copy.schedules["tick"].status().paused
    assert not client.schedules["tick"].status().paused


def test_tasks_that_the_cluster_does_not_know_are_left_out_and_reported(site):
    purged_id = site.client.submit("shop").id
    deleted_id = site.client.submit("shop").id
    site.back_up()
    site.client.actions.delete([deleted_id])
    site.client.purge_queue("shop")

    document = site.salvage("--queue=shop", code=1)

    assert document["left_out"] == {"missing": 1, "children": 0}
    with site.copy() as (copy, _):
        assert runnable_ids(copy) == {purged_id}


def test_a_lost_child_is_kept_only_if_its_workflow_had_finished(site):
    site.start_orders("alive")
    announce_id = site.submit_workflow("announce")
    with site.worker(site.url, "shop"):
        site.client.task(announce_id).result(60)
    site.back_up()
    site.client.purge_queue("mails")

    document = site.salvage("--queue=mails", code=1)

    assert document["left_out"] == {"missing": 0, "children": 1}
    with site.copy() as (copy, _):
        [task] = copy.statuses(runnable_ids(copy))
    assert task.parent == announce_id
    assert task.queue == "mails"


def test_dead_tasks_and_those_with_at_most_once_wait_for_a_redrive(site):
    dead_id = site.client.submit("shop").id
    kill_next(site.client, "shop")
    once_id = site.client.submit("shop", at_most_once=True).id
    site.client.submit("other", at_most_once=True)
    site.back_up()
    site.client.actions.delete(queue="shop")

    document = site.salvage("--queue=shop", "--include-missing")

    assert document["dead_letters"] == 2
    with site.copy() as (copy, _):
        assert ids_in(copy, "dead") == {dead_id, once_id}
        assert copy.actions.redrive(all_tasks=True).done == 2
        assert copy.status(once_id).state == TaskState.READY


def test_a_second_run_leaves_the_folder_unchanged(site):
    task_id = site.client.submit("shop").id
    site.back_up()
    site.client.purge_queue("shop")
    site.salvage("--queue=shop")

    assert "not empty" in site.salvage("--queue=shop", code=1)["error"]["message"]
    with site.copy() as (copy, _):
        assert runnable_ids(copy) == {task_id}


@pytest.mark.parametrize(
    ("queues", "word"), [(["other"], "no task to keep"), (["shop", "shpo"], "shpo")]
)
def test_a_wrong_queue_creates_no_folder(site, queues, word):
    site.client.submit("shop")
    site.client.submit("other")
    site.back_up()
    site.client.purge_queue("shop")

    document = site.salvage(*(f"--queue={queue}" for queue in queues), code=1)

    assert word in document["error"]["message"]
    assert not site.copy_folder.exists()


def test_a_backup_of_another_cluster_is_refused(site, tmp_path):
    site.client.submit("shop")
    site.back_up()
    (tmp_path / "another").mkdir()
    with serving_node(tmp_path / "another") as node:
        document = site.salvage("--queue=shop", "--include-missing", f"--url={node.url}", code=1)

    assert "backup of cluster" in document["error"]["message"]
    assert not site.copy_folder.exists()


def test_a_key_that_cannot_see_the_queue_is_refused(tmp_path):
    keys = [
        {"role": "admin", "hash": hash_of("admin")},
        {"role": "producer", "queues": "mail*", "hash": hash_of("mailer")},
    ]
    settings = {"auth.enabled": "true", "auth.api_keys": json.dumps(keys)}
    with running_site(tmp_path, settings, key="admin") as site:
        site.client.submit("shop")
        site.back_up()
        url = site.url.replace("admin@", "mailer@")
        document = site.salvage("--queue=shop", "--include-missing", f"--url={url}", code=1)

    assert "cannot see shop" in document["error"]["message"]
    assert not site.copy_folder.exists()
