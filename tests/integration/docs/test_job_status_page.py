"""The program of docs/guides/howto/job-status.md, with the mishaps that the page names.

`test_howto.py` follows the page's commands on a real node.
"""

import re
import time
import uuid
from collections.abc import Iterator
from types import ModuleType
from unittest import mock

import pytest

from taskq.testing import Broker
from tests.integration.docs.conftest import DOCS

PAGE = (DOCS / "guides/howto/job-status.md").read_text("utf-8")
BLOCKS = re.findall(r"`documents\.py`:\n\n```python\n(.*?)```", PAGE, re.S)
MIN_AGE_SECS = 300


@pytest.fixture
def documents(broker: Broker, tmp_path, monkeypatch) -> Iterator[ModuleType]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TASKQ_APP_URL", broker.url)
    module = ModuleType("documents")
    exec("\n".join(BLOCKS), vars(module))
    with module.app:
        module.app.sync_schedules()
        yield module


def state_of(documents: ModuleType) -> str:
    [(state,)] = documents.sql("SELECT state FROM documents")
    return state


def sweep(documents: ModuleType, broker: Broker) -> None:
    """Makes the rows old enough, and lets the schedule run."""
    documents.sql("UPDATE documents SET submitted = submitted - ?", MIN_AGE_SECS + 1)
    broker.advance(60)
    broker.run(documents.app)


def lose_workers(documents: ModuleType, broker: Broker) -> None:
    handle = documents.upload("a.pdf")
    while handle.status().state.name != "DEAD":
        broker.client().worker().claim(["documents"])
        broker.advance(600)


def expire_in_a_paused_queue(documents: ModuleType, broker: Broker) -> None:
    documents.upload("a.pdf", ttl=10)
    broker.client().pause_queue("documents")


def purge(documents: ModuleType, broker: Broker) -> None:
    documents.upload("a.pdf")
    broker.client().purge_queue("documents")


def crash_before_the_submit(documents: ModuleType, broker: Broker) -> None:
    with mock.patch.object(documents, "convert"):
        documents.upload("a.pdf")


@pytest.mark.parametrize(
    "mishap", [lose_workers, expire_in_a_paused_queue, purge, crash_before_the_submit]
)
def test_the_sweep_closes_the_row_of_a_task_that_never_ran(documents, broker, mishap):
    mishap(documents, broker)
    assert state_of(documents) == "open"
    sweep(documents, broker)
    assert state_of(documents) == "failed"


def test_the_sweep_skips_a_young_row(documents, broker):
    crash_before_the_submit(documents, broker)
    broker.advance(60)
    assert broker.run(documents.app) == 1
    assert state_of(documents) == "open"


def test_a_redrive_corrects_a_failed_row(documents, broker):
    handle = documents.upload("a.pdf", max_retries=0)
    with mock.patch.object(documents, "sql", side_effect=ConnectionError):
        broker.run(documents.app)
    sweep(documents, broker)
    assert state_of(documents) == "failed"
    broker.client().redrive([handle.id])
    broker.run(documents.app)
    assert state_of(documents) == "done"


@pytest.mark.parametrize(("is_rendered", "state"), [(True, "done"), (False, "failed")])
def test_the_workflow_closes_its_row_without_a_sweep(documents, broker, is_rendered, state):
    if is_rendered:
        del documents.app._tasks["documents.render"]
        documents.render = documents.app.task(name="documents.render")(lambda name: None)
    task_id = uuid.uuid4()
    documents.sql("INSERT INTO documents VALUES ('a.pdf', 'open', ?, ?)", str(task_id), time.time())
    documents.publish.options(task_id=task_id).submit("a.pdf")
    broker.run(documents.app)
    assert state_of(documents) == state
