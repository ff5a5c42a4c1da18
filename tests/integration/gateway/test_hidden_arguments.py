"""One secret is searched in everything that a node, its gateway and a worker emit."""

import json
import logging
import sqlite3
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import httpx
import pytest
from click.testing import CliRunner

import taskq
from cluster.gateway.page.views import VIEWS
from taskq import outbox
from taskq.cli.main import cli
from tests.integration.config.receiver import receiving
from tests.integration.config.test_webhook_keys import settings
from tests.integration.contrib_celery.programs import make_app
from tests.integration.gateway.rest_node import rest_node
from tests.recorded import recording
from tests.waiting import until

pytestmark = pytest.mark.slow

# Tracebacks quote source lines, so no line may have the whole text.
CARD = "-".join(["4111", "secret"])
# The argument of a visible task, which shows that the search works.
ADDRESS = "-".join(["ann", "visible"])
LISTINGS = ("tasks", "dead list", "dead list --group", "names", "lanes", "schedules show monthly")
REST_LISTINGS = ("/v1/tasks", "/v1/search?payload_size_max=1000", "/v1/functions/openapi.json")


def decline(card: str) -> None:
    logging.getLogger("bank").warning("declined %s", card)
    raise ConnectionError


def command(line: str) -> str:
    """Returns what a command prints, both as text and as JSON."""
    outcomes = [CliRunner().invoke(cli, [*line.split(), *more]) for more in ([], ["--json"])]
    assert [outcome.exit_code for outcome in outcomes] == [0, 0], outcomes[0].output
    return "".join(outcome.output for outcome in outcomes)


def pages(http: httpx.Client, task_ids: list[str]) -> Iterator[str]:
    """Yields the responses of REST, and the data of all views of the web UI."""
    paths = [*REST_LISTINGS, "/v1/schedules/monthly", "/page/scan/tasks"]
    paths += [f"/page/view/{view}?queue=default" for view in VIEWS if view != "task"]
    for task_id in task_ids:
        paths += [f"/v1/tasks/{task_id}{part}" for part in ("", "/details", "/steps", "/log")]
        paths += [f"/page/view/task?id={task_id}"]
    for path in paths:
        response = http.get(path, headers={"Taskq-Page": "1"})
        assert response.is_success, (path, response.text)
        yield response.text


def submit_through_outbox(spec: taskq.TaskSpec, app: taskq.App, path: Path) -> str:
    """Returns the listing of the row before it is sent."""
    database = f"--database sqlite:///{path}"
    with closing(sqlite3.connect(path)) as connection:
        outbox.create_table(connection)
        outbox.add(connection, spec)
        connection.commit()
        listing = command(f"outbox list {database}")
        outbox.flush(connection, app=app)
    return listing


@contextmanager
def working(app: taskq.App) -> Iterator[None]:
    worker = taskq.Worker(app.worker_url(), app, executor="thread")
    thread = threading.Thread(target=worker.run)
    thread.start()
    try:
        yield
    finally:
        worker.stop()
        thread.join()


def submit_before_publication(url: str) -> None:
    with taskq.App(url) as caller:
        caller.submit("refund", CARD)
        caller.by_name("refund").options(hide_args=False).submit(ADDRESS)


def submit_by_celery(url: str) -> None:
    with make_app(url) as celery:
        celery.send_task("pay", [CARD], queue="celery", headers={"taskq-hide-args": "1"})


def test_no_interface_shows_a_hidden_argument(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG, "taskq")
    emitted: dict[str, str] = {}
    with receiving() as receiver, recording() as recorded:
        hook_url = f"http://127.0.0.1:{receiver.server_port}"
        with (
            rest_node(tmp_path, settings(hook_url)) as (node, http),
            taskq.App(node.url, keep_logs=True) as app,
        ):
            options = {"max_retries": 0, "hide_args": True, "keep_args": True}
            charge = app.task(name="charge", unique=True, **options)(decline)
            order = app.workflow(name="order", **options)(
                lambda card: taskq.step("check", str, card) and charge.submit(f"{card}!").result()
            )
            app.task(name="refund", **options)(decline)
            submit_before_publication(node.url)
            order.options(notify=hook_url).submit(CARD)
            app.schedules.put("monthly", charge.s(f"{CARD} monthly"), every="30d")
            app.schedules["monthly"].trigger()
            emitted["outbox"] = submit_through_outbox(charge.spec(CARD), app, tmp_path / "shop.db")
            submit_by_celery(node.url)
            with working(app):
                plan = {"parts": [{"name": "charge", "args": [f"{CARD} in a graph"]}]}
                until(lambda: http.get("/v1/queues/default/functions/charge").is_success)
                body = {"name": "taskq.graph", "kwargs": plan}
                http.post("/v1/queues/default/tasks", json=body).raise_for_status()
                emitted["webhook"] = json.dumps(receiver.take().event)
                until(lambda: len(list(app.client.dead(queue="default"))) == 8)
            task_ids = [str(task.id) for task in app.client.tasks()]
            lines = [*LISTINGS, *(f"status {task_id} --all" for task_id in task_ids)]
            emitted["commands"] = "".join(command(f"{line} --url {node.url}") for line in lines)
            emitted["pages"] = "".join(pages(http, task_ids))
            assert not list(app.client.search(text=CARD))
        emitted["node"] = json.dumps(node.log_lines())
        emitted["spans"] = "".join(span.to_json() for span in recorded.spans())
    own_records = (record for record in caplog.records if record.name.startswith("taskq"))
    emitted["log"] = "".join(map(logging.Formatter().format, own_records))
    assert all(emitted.values())
    assert [place for place, text in emitted.items() if ADDRESS in text] == ["commands", "pages"]
    assert [place for place, text in emitted.items() if CARD in text] == []
