"""What a function does belongs to the span of its run, in every executor. The app's module
configures OpenTelemetry, and so does each pool process that loads it."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import taskq
from tests.integration import warm
from tests.nodes import serving_node

ROOT = Path(__file__).parents[3]

SHOP = """
import os
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, ConsoleSpanExporter
import taskq

# Nothing is written before the process ends.
out = open("spans", "a")
exporter = ConsoleSpanExporter(out=out, formatter=lambda span: span.to_json(indent=None) + "\\n")
provider = TracerProvider()
provider.add_span_processor(BatchSpanProcessor(exporter, schedule_delay_millis=600_000))
trace.set_tracer_provider(provider)
tracer = trace.get_tracer("shop")

app = taskq.App(queue="shop")

@app.task(name="order")
def order():
    with tracer.start_as_current_span("pack"):
        return str(bill.submit().id)

@app.task(name="order_async")
async def order_async():
    with tracer.start_as_current_span("pack"):
        return str((await bill.submit_async()).id)

@app.task(name="bill", queue="bills")
def bill():
    return os.getpid()

@app.task(name="die", queue="deaths", max_retries=0)
def die():
    os._exit(9)
"""


@pytest.fixture
def url(tmp_path: Path) -> Any:
    with serving_node(tmp_path / "node") as node:
        yield node.url


def work(folder: Path, url: str, executor: str) -> subprocess.Popen[bytes]:
    (folder / "shop.py").write_text(SHOP)
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "TASKQ_URL": url}
    command = [sys.executable, "-P", "-m", "taskq.cli", "worker", "shop:app"]
    option = "--preload" if executor == "preload" else f"--executor={executor}"
    return warm.Popen([*command, option], cwd=folder, env=environment)


def spans_after(worker: subprocess.Popen[bytes], folder: Path) -> dict[str, dict[str, Any]]:
    """Stops a worker; its spans by name."""
    worker.send_signal(signal.SIGTERM)
    assert worker.wait(30) == 0
    found = [json.loads(line) for line in (folder / "spans").read_text().splitlines()]
    return {span["name"]: span for span in found}


@pytest.mark.parametrize(
    ("executor", "task"),
    [
        ("process", "order"),
        ("process", "order_async"),
        ("preload", "order"),
        ("thread", "order"),
        ("coroutine", "order_async"),
    ],
)
@pytest.mark.slow
def test_a_run_holds_what_its_function_does(
    tmp_path: Path, url: str, executor: str, task: str
) -> None:
    worker = work(tmp_path, url, executor)
    try:
        with taskq.Client(url) as client:
            first = client.submit("shop", name=task)
            second = json.loads(first.result(timeout=30) or b"")
            pid = json.loads(client.result(second, timeout=30) or b"")
            assert (pid == worker.pid) == (executor in ("thread", "coroutine"))
        spans = spans_after(worker, tmp_path)
    finally:
        worker.kill()
        worker.wait()
    run, own, sent = spans["process shop"], spans["pack"], spans["send bills"]
    assert run["parent_id"] is None
    assert own["parent_id"] == run["context"]["span_id"]
    assert sent["parent_id"] == own["context"]["span_id"]
    (link,) = spans["process bills"]["links"]
    assert link["context"]["span_id"] == sent["context"]["span_id"]


@pytest.mark.slow
def test_a_run_whose_process_dies_has_a_span(tmp_path: Path, url: str) -> None:
    worker = work(tmp_path, url, "process")
    try:
        with taskq.Client(url) as client:
            task = client.submit("deaths", name="die", max_retries=0)
            with pytest.raises(taskq.TaskFailed):
                task.result(timeout=30)
        run = spans_after(worker, tmp_path)["process deaths"]
    finally:
        worker.kill()
        worker.wait()
    assert run["attributes"]["error.type"] == "process_died"
    assert run["attributes"]["messaging.message.id"] == str(task.id)
    assert run["status"]["status_code"] == "ERROR"
    assert "exited with status 9" in run["status"]["description"]
