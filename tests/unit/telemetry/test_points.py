"""A program that does not use OpenTelemetry never imports it."""

import subprocess
import sys

import pytest
from opentelemetry import trace

from taskq.telemetry.points import is_configured, running, sending
from tests.recorded import PROVIDER, recording
from tests.unit.telemetry.made import command, running_task

PROGRAM = """
import sys, taskq, taskq.testing
from taskq.telemetry.points import receiving, sending
with sending([], "") as sent, receiving(["a"], "") as told:
    told([])
app = taskq.App()
@app.task
def add(a, b): return a + b
print([name for name in sys.modules if name.startswith("opentelemetry")])
"""


@pytest.mark.lengthy
def test_nothing_is_imported_without_need() -> None:
    said = subprocess.run(
        [sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=True
    )
    assert said.stdout.strip() == "[]"


def test_a_library_alone_switches_nothing_on() -> None:
    assert trace.get_tracer_provider() is not None
    assert not is_configured()
    task = command()
    with sending([task], "shop") as sent, running(running_task(task)):
        assert sent.commands == [task]
    with recording():
        assert is_configured()


def test_a_library_that_is_still_being_imported_is_none(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "opentelemetry.trace", type(sys)("opentelemetry.trace"))
    assert not is_configured()


def test_public_names_do_if_the_private_one_is_gone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr("opentelemetry.trace._TRACER_PROVIDER")
    monkeypatch.setattr("opentelemetry.trace.get_tracer_provider", trace.ProxyTracerProvider)
    assert not is_configured()
    monkeypatch.setattr("opentelemetry.trace.get_tracer_provider", lambda: PROVIDER)
    assert is_configured()
