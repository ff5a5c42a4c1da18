"""What a task logs arrives, and the worker says what became of each task."""

import json
import os
import re
import signal
import time

import pytest

from taskq import TaskFailed
from tests.integration.app.lab import Lab
from tests.waiting import until

EXECUTORS = ["process", "thread"]
SHOP = """
import logging, sys
log = logging.getLogger("shop.orders")
CONFIG
app = taskq.App(queue=os.environ["Q"])

@app.task(max_retries=1, backoff=0.1)
def order(item):
    print("printed", item)
    log.debug("looking for %s", item)
    log.info("ordering %s", item, extra={"item": item})
    if item == "nothing":
        try: {}["x"]
        except KeyError: log.exception("not found")
        raise ValueError("no item")
    return item

if __name__ == "__main__":
    GUARDED
    app.worker(concurrency=1, executor=os.environ["EXECUTOR"]).run()
"""
BASIC = (
    'logging.basicConfig(level=logging.INFO, format="[%(name)s] %(message)s", stream=sys.stderr)'
)
DICT = """
import logging.config
logging.config.dictConfig({"version": 1, "formatters": {"f": {"format": "[%(name)s] %(message)s"}},
    "handlers": {"h": {"class": "logging.StreamHandler", "formatter": "f"}},
    "loggers": {"shop": {"level": "INFO", "handlers": ["h"], "propagate": False}},
    "root": {"level": "INFO", "handlers": ["h"]}})
"""


def shop(config: str = "", guarded: str = "pass") -> dict[str, str]:
    return {"shop": SHOP.replace("CONFIG", config).replace("GUARDED", guarded)}


@pytest.mark.lengthy
@pytest.mark.parametrize("executor", EXECUTORS)
def test_the_log_of_a_task_and_of_its_end(lab: Lab, executor: str) -> None:
    lab.write(**shop())
    lab.work("shop:app", "--concurrency=1", f"--executor={executor}", "--log-level=debug")
    handle = lab.submit("shop.order", "tea")
    assert handle.result(timeout=30) == "tea"
    failing = lab.submit("shop.order", "nothing", max_retries=1, backoff=0.1)
    with pytest.raises(TaskFailed):
        failing.result(timeout=30)
    until(lambda: "failed permanently" in lab.log())
    log = lab.log()
    assert "printed tea" in log
    assert "DEBUG   looking for tea" in log
    assert "INFO    ordering tea" in log
    assert "KeyError: 'x'" in log
    about = f"Task shop.order {handle.id}"
    assert f"DEBUG   {about} starts, attempt 1." in log
    assert re.search(rf"INFO    {about} succeeded in \d+\.\d+ s\.", log)
    about = f"Task shop.order {failing.id}"
    assert re.search(
        rf"WARNING {about} failed after \S+ s and will be retried: ValueError: no item", log
    )
    assert re.search(rf"ERROR   {about} failed permanently after \S+ s: ValueError: no item", log)


@pytest.mark.parametrize("executor", EXECUTORS)
@pytest.mark.parametrize("config", [BASIC, DICT], ids=["basic", "dict"])
@pytest.mark.parametrize("where", ["module", "guard", "command"])
@pytest.mark.slow
def test_the_configuration_of_the_app_counts(
    lab: Lab, executor: str, config: str, where: str
) -> None:
    if where == "guard":
        lab.write(**shop(guarded=config.replace("\n", "\n    ")))
    else:
        lab.write(**shop(config))
    if where == "command":
        lab.work("shop:app", f"--executor={executor}")
    else:
        lab.start("shop.py", EXECUTOR=executor)
    lab.result("shop.order", "tea")
    until(lambda: "succeeded" in lab.log())
    assert lab.log().count("[shop.orders] ordering tea\n") == 1
    assert lab.log().count("ordering tea") == 1
    assert "[taskq.worker] Task shop.order" in lab.log()
    assert "looking for" not in lab.log()


@pytest.mark.lengthy
@pytest.mark.parametrize("executor", EXECUTORS)
def test_a_script_without_a_configuration_shows_its_log(lab: Lab, executor: str) -> None:
    lab.write(**shop())
    lab.start("shop.py", EXECUTOR=executor)
    lab.result("shop.order", "tea")
    until(lambda: "succeeded" in lab.log())
    assert "INFO    ordering tea" in lab.log()


@pytest.mark.slow
def test_the_log_as_json(lab: Lab) -> None:
    lab.write(**shop())
    lab.work("shop:app", "--json")
    with pytest.raises(TaskFailed):
        lab.result("shop.order", "nothing")
    until(lambda: "failed permanently" in lab.log())
    lines = [json.loads(line) for line in lab.log().splitlines() if line.startswith("{")]
    told = {line["message"]: line for line in lines}
    assert told["ordering nothing"]["level"] == "info"
    assert "KeyError: 'x'" in told["not found"]["error"]


@pytest.mark.slow
def test_a_worker_without_a_broker_says_so(lab: Lab) -> None:
    lab.write(**shop())
    began = time.monotonic()
    lab.work("shop:app", TASKQ_URL="taskq://127.0.0.1:1")
    until(lambda: "Cannot reach a broker" in lab.log())
    assert "127.0.0.1:1: Connection refused" in lab.log()
    assert time.monotonic() - began < 10  # a second after it has started, on an idle machine


@pytest.mark.parametrize("executor", EXECUTORS)
@pytest.mark.slow
def test_a_reader_that_hangs_stops_no_heartbeat(lab: Lab, executor: str) -> None:
    lab.write(**shop())
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    while True:  # full from the start
        try:
            os.write(writer, b"x" * 4096)
        except BlockingIOError:
            break
    os.set_blocking(writer, True)
    command = ["-P", "-m", "taskq.cli", "worker", "shop:app", "--lease=2s", "--concurrency=1"]
    worker = lab.start(*command, f"--executor={executor}", log=writer)
    os.close(writer)
    for item in "tea", "milk":
        assert lab.result("shop.order", item) == item
    worker.send_signal(signal.SIGTERM)
    assert worker.wait(30) == 0
    os.close(reader)


EXPORTING = """
import time
from opentelemetry.instrumentation.logging.handler import LoggingHandler
from opentelemetry.sdk.logs import LoggerProvider
from opentelemetry.sdk.logs.export import BatchLogRecordProcessor

class SlowExporter:
    def export(self, batch):
        time.sleep(0.1)
        with open("exported", "a") as file:
            file.writelines(f"{item.log_record.body}\\n" for item in batch)

    def shutdown(self, **_): ...

provider = LoggerProvider()
# Nothing is exported before the process ends.
processor = BatchLogRecordProcessor(SlowExporter(), schedule_delay_millis=600_000)
provider.add_log_record_processor(processor)
logging.getLogger().addHandler(LoggingHandler(logger_provider=provider))
"""


@pytest.mark.lengthy
@pytest.mark.parametrize("option", ["--executor=process", "--executor=thread", "--preload"])
def test_with_opentelemetrys_handler_each_record_is_printed_and_exported_once(
    lab: Lab, option: str
) -> None:
    lab.write(**shop(EXPORTING))
    worker = lab.work("shop:app", "--concurrency=1", option)
    with pytest.raises(TaskFailed):
        lab.result("shop.order", "nothing")
    until(lambda: "failed permanently" in lab.log())
    worker.terminate()
    assert worker.wait(60) == 0
    exported = (lab.folder / "exported").read_text()
    for text in ("ordering nothing", "failed permanently"):
        assert lab.log().count(text) == 1
        assert exported.count(text) == 1


@pytest.mark.lengthy
def test_the_level_of_an_app_with_only_opentelemetrys_handler_is_kept(lab: Lab) -> None:
    lab.write(**shop(EXPORTING + "logging.getLogger().setLevel('DEBUG')"))
    lab.work("shop:app", "--concurrency=1")
    lab.result("shop.order", "tea")
    until(lambda: "ordering tea" in lab.log())
    assert "DEBUG   looking for tea" in lab.log()
