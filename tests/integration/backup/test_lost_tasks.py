"""The script of the manual that prepares a restored copy for running purged and deleted tasks."""

import os
import subprocess
import sys

import pytest

import taskq
from taskq.testing import Broker
from tests.integration.docs.conftest import DOCS
from tests.integration.docs.page import blocks_of


def keep_lost(cluster, copy, answer="y"):
    page = (DOCS / "operations" / "backup.md").read_text("utf-8")
    (script,) = [one.body for one in blocks_of(page) if "keep_lost.py" in one.paragraph]
    return subprocess.run(
        [sys.executable, "-c", script, copy.url.rpartition(":")[2], "shop"],
        env={**os.environ, "TASKQ_URL": cluster.url},
        input=answer,
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.mark.lengthy
def test_only_lost_tasks_run_and_no_workflow_undoes_its_steps():
    done = []
    with Broker() as cluster, Broker() as copy, taskq.App(copy.url, queue="shop") as app:

        @app.task(name="mail", queue="mails")
        def mail(key):
            done.append(f"mail {key}")

        @app.workflow(name="order")
        def order(key):
            try:
                mail.options(delay=60).submit(key).result()
            except taskq.CancelRequested:
                taskq.step("refund", done.append, f"refund {key}")
                raise

        ids = {key: order.submit(key).id for key in ("purged", "deleted", "kept")}
        copy.run(app)
        mail.submit("of another queue")
        app.schedules.put("tick", order.s("scheduled"), every="10s")
        copy.advance(15)
        live = cluster.client()
        live.submit("shop", task_id=ids["purged"])
        live.purge_queue("shop")
        live.submit("shop", task_id=ids["kept"])

        assert "0 lost tasks found. Nothing was changed." in keep_lost(cluster, cluster).stderr
        assert "4 lost tasks found. Nothing was changed." in keep_lost(cluster, copy, "n").stderr
        outcome = keep_lost(cluster, copy)
        assert "4 of 4 lost tasks were kept." in outcome.stdout, outcome.stderr
        assert "already prepared" in keep_lost(cluster, copy).stderr
        for _ in range(2):
            copy.advance(61)
            copy.run(app)
        assert sorted(done) == ["mail deleted", "mail purged"]
        assert live.status(ids["kept"]).state == taskq.TaskState.READY


@pytest.mark.lengthy
def test_the_child_of_a_finished_workflow_is_judged_by_itself():
    with Broker() as cluster, Broker() as copy, taskq.App(copy.url, queue="shop") as app:

        @app.task(name="mail")
        def mail():
            pass

        @app.workflow(name="order")
        def order():
            for queue in ("shop", "mails"):
                mail.options(queue=queue, delay=60).submit()

        order.submit()
        copy.run(app)
        assert "1 of 1 lost tasks were kept." in keep_lost(cluster, copy).stdout
        assert [task.queue for task in copy.client().tasks(state="scheduled")] == ["shop"]
