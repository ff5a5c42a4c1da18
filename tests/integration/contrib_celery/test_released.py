"""Programs of version 0.2.0 and of today in one cluster."""

import io
import subprocess
import sys
import zipfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from kombu import Exchange, Queue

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
def released(tmp_path: Path) -> Iterator[Programs]:
    """Its programs find that version in their folder."""
    command = ["git", "archive", "--format=zip", "1386694", "taskq"]
    archive = subprocess.run(command, cwd=Path(__file__).parents[3], capture_output=True)
    if archive.returncode:
        pytest.skip("these sources are not a clone that has version 0.2.0")
    zipfile.ZipFile(io.BytesIO(archive.stdout)).extractall(tmp_path / "released")
    with closing(Programs(tmp_path / "released")) as made:
        yield made


def test_side_by_side(
    released: Programs, programs: Programs, app: Any, connection: Any, url: str
) -> None:
    Queue("celery", Exchange("new", "topic"), "#")(connection).declare()
    subprocess.run([sys.executable, "-c", SENDER, url], cwd=released.home, check=True)
    programs.start(url, "worker -P solo -c 1 -n new@shop")
    ids = ("waiting", "routed", "stored")
    assert [app.AsyncResult(one).get(PATIENCE) for one in ids] == ["waiting", "routed", 7]

    released.start(url, "worker -P solo -c 1 -n old@shop")
    until(lambda: len(app.control.ping(["new@shop", "old@shop"])) == 2, within_secs=PATIENCE)
    held = app.send_task("shop.long", ["held", "gate"])  # by either, so the other gets the next
    until(lambda: programs.runs("held") or released.runs("held"), within_secs=PATIENCE)
    sent = app.send_task("shop.echo", ["beside"], exchange="old", routing_key="a")
    assert sent.get(PATIENCE) == "beside"
    for one in (programs, released):
        (one.home / "gate").touch()
    assert held.get(PATIENCE) == "held"
    assert sorted([*programs.runs()[2:], *released.runs()]) == ["beside", "held"]
    assert len(released.runs()) == 1

    # The old worker sets no mark on a temporary queue, which must stay nevertheless.
    options = {"options": {"auto_delete": True}, "timeout": PATIENCE, "reply": True}
    app.control.add_consumer("shared", destination=["old@shop"], **options)
    queue = Queue("shared", Exchange("shared"), "shared", auto_delete=True)
    assert app.send_task("shop.echo", ["first"], queue=queue).get(PATIENCE) == "first"
    with connection.Consumer(queue):
        pass
    connection.default_channel.queue_declare("shared", passive=True)
