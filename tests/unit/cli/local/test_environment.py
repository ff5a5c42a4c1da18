"""What `taskq up` and `taskq dev` make of a node's settings in the environment."""

import contextlib
import os
from pathlib import Path
from typing import Any

import pytest

from taskq.cli.command import Failure
from taskq.cli.local.nodes import ports
from taskq.cli.local.web.web_command import WebCommand

ENDS = contextlib.ExitStack()


@pytest.fixture(autouse=True)
def _only_port_7105_is_in_use(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.startswith("TASKQ_")]:
        monkeypatch.delenv(name)
    monkeypatch.setattr(ports, "take", lambda *_: True)
    monkeypatch.setattr(ports, "is_free", lambda port: port != 7105)


def test_its_ports_take_the_place_of_the_usual_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    assert ports.other_ports(3, ENDS) == ([9091, 9092, 9093], [8080, 8081, 8082], [9090, 0, 0])
    monkeypatch.setenv("TASKQ_MONITORING__PROMETHEUS_PORT", "0")
    monkeypatch.setenv("TASKQ_API__REST_PORT", "7100")
    monkeypatch.setenv("TASKQ_API__GRPC_PORT", "7200")
    assert ports.other_ports(1, ENDS) == ([0], [7100], [7200])
    assert ports.other_ports(3, ENDS) == ([0, 0, 0], [7100, 7101, 7102], [7200, 0, 0])


def test_the_flag_goes_before_its_client_port(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TASKQ_BROKER__PORT", "7000")
    assert ports.choose_port(None, ENDS) == 7000
    assert ports.choose_ports(None, 3, ENDS) == [7000, 7001, 7002]
    assert ports.choose_port(0, ENDS) == 0


@pytest.mark.parametrize(
    ("port", "words"), [("7103", "Port 7105 is in use"), ("x", "not 'x'"), ("65535", "to 65533")]
)
def test_a_port_that_cannot_be_used(monkeypatch: pytest.MonkeyPatch, port: str, words: str) -> None:
    monkeypatch.setenv("TASKQ_API__REST_PORT", port)
    with pytest.raises(Failure, match=words) as caught:
        ports.other_ports(3, ENDS)
    assert "TASKQ_API__REST_PORT" in str(caught.value)


def test_a_variable_without_effect_is_named(monkeypatch: pytest.MonkeyPatch, capsys: Any) -> None:
    monkeypatch.setenv("TASKQ_BROKER__HOST", "127.0.0.1")
    monkeypatch.setenv("TASKQ_PERSISTENCE__DATA_DIR", "tasks")
    monkeypatch.setenv("TASKQ_MONITORING__LOG_LEVEL", "info")
    ports.note_overridden(Path("tasks"), "info")
    assert capsys.readouterr().err == ""
    monkeypatch.setenv("TASKQ_BROKER__HOST", "::1")
    ports.note_overridden(Path("data"), "error")
    said = capsys.readouterr().err
    assert all(name in said for name in ("__HOST", "__DATA_DIR", "__LOG_LEVEL"))


def test_default_ports_are_left_to_the_web_server() -> None:
    assert ports.other_ports(3, ENDS, {8081}) == ([9091, 9092, 9093], [0, 0, 0], [9090, 0, 0])


def test_a_setting_cannot_take_the_port_of_the_web_server(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TASKQ_API__REST_PORT", "7100")
    with pytest.raises(Failure, match="Port 7100 is for the web server"):
        ports.other_ports(1, ENDS, {7100})


@pytest.mark.parametrize(
    ("command", "environment", "expected"),
    [
        ("uvicorn shop:web", {}, set()),
        ("uvicorn shop:web", {"PORT": "8080"}, {8080}),
        ("uvicorn shop:web --port=8080", {"PORT": "none"}, {8080}),
        ("uvicorn shop:web --port 0", {}, set()),
        ("gunicorn wsgi --bind 0.0.0.0:9090", {"PORT": "8080"}, {8080, 9090}),
    ],
)
def test_the_ports_of_a_web_server(
    command: str, environment: dict[str, str], expected: set[int]
) -> None:
    assert WebCommand(command.split(), environment).ports() == expected
