"""Celery programs beside those of the previous release, and with the data of older ones."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from kombu import Exchange, Queue

from chaos.live.released import RELEASES, NoHistory
from tests.integration.contrib_celery.programs import PATIENCE, Programs
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

SENDER = """
import os, sys, taskq, shop
from kombu import Exchange, Queue
assert taskq.__file__.startswith(os.getcwd())
shop.app.conf.update(broker_url=sys.argv[1], result_backend=sys.argv[1])
with shop.app.connection_for_write() as connection:
    Queue("celery", Exchange("old", "topic"), "#")(connection).declare()
shop.echo.apply_async(["waiting"], task_id="waiting")
shop.echo.apply_async(["routed"], task_id="routed", exchange="new", routing_key="a")
shop.app.backend.mark_as_done("stored", 7)
"""


@pytest.fixture
def released(version: str, tmp_path: Path) -> Iterator[Programs]:
    """Its programs find that version in their folder."""
    try:
        folder = RELEASES[version].extract(tmp_path / "released", "taskq")
    except NoHistory as error:
        pytest.skip(str(error))
    with closing(Programs(folder)) as made:
        yield made


@pytest.mark.parametrize("version", ["0.2.0", "0.6.0"])
def test_stored_tasks_results_and_bindings_are_read(
    released: Programs, programs: Programs, app: Any, connection: Any, url: str
) -> None:
    Queue("celery", Exchange("new", "topic"), "#")(connection).declare()
    subprocess.run([sys.executable, "-c", SENDER, url], cwd=released.home, check=True)
    programs.start(url, "worker -P solo -c 1")
    assert app.AsyncResult("waiting").get(PATIENCE) == "waiting"
    assert app.AsyncResult("routed").get(PATIENCE) == "routed"
    assert app.AsyncResult("stored").get(PATIENCE) == 7
    sent = app.send_task("shop.echo", ["bound"], exchange="old", routing_key="a")
    assert sent.get(PATIENCE) == "bound"


@pytest.mark.parametrize("version", ["0.6.0"])
def test_workers_of_two_versions_share_a_queue(
    released: Programs, programs: Programs, app: Any, url: str
) -> None:
    programs.start(url, "worker -P solo -c 1 -n new@shop")
    released.start(url, "worker -P solo -c 1 -n old@shop")
    until(lambda: len(app.control.ping(["new@shop", "old@shop"])) == 2, within_secs=PATIENCE)
    held = app.send_task("shop.long", ["held", "gate"])  # by either, so the other gets the next
    until(lambda: programs.runs("held") or released.runs("held"), within_secs=PATIENCE)
    assert app.send_task("shop.echo", ["beside"]).get(PATIENCE) == "beside"
    (programs.home / "gate").touch()
    (released.home / "gate").touch()
    assert held.get(PATIENCE) == "held"
    assert sorted([*programs.runs(), *released.runs()]) == ["beside", "held"]
    assert len(released.runs()) == 1
