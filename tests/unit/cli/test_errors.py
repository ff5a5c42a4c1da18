"""How errors end a command: exit code, one sentence, and a document for programs."""

import json
import re
import ssl
import tomllib
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from taskq.cli import exits
from taskq.cli.command import exit_code_of, sentence
from taskq.cli.local.processes.process import BROKER_MODULES
from taskq.cli.main import cli, run
from taskq.client.leases.heartbeats import WorkerLost
from taskq.client.network import tls
from taskq.errors import (
    ConnectionFailed,
    NotFound,
    OutcomeUnknown,
    PermissionDenied,
    ProtocolError,
    QueueFull,
    TaskFailed,
)

CASES = [
    (ConnectionFailed("no node answered"), 3, "Cannot reach the cluster: no node answered. Is it"),
    (ProtocolError("not msgpack"), 3, "Not msgpack."),
    (WorkerLost("no contact"), 3, "No contact."),
    (OutcomeUnknown("no answer within 5 s"), 4, "No answer within 5 s."),
    (TimeoutError("still running"), 5, "Still running."),
    (NotFound("NOT_FOUND", "there is no task"), 1, "There is no task [NOT_FOUND]"),
    (QueueFull("QUEUE_FULL", "full", 1.5), 1, "Full [QUEUE_FULL]"),
    (
        PermissionDenied("UNAUTHENTICATED", "wrong key"),
        1,
        "Not allowed: wrong key [UNAUTHENTICATED]. If the cluster has API keys, set yours in TASKQ",
    ),
    (
        PermissionDenied("PERMISSION_DENIED", "PauseQueue needs the role admin"),
        1,
        "Not allowed: PauseQueue needs the role admin [PERMISSION_DENIED].",
    ),
    (TaskFailed("id", "Traceback ...\nValueError: x"), 1, "Traceback ...\nValueError: x"),
    (ValueError("run_at: no time zone"), 1, "Run_at: no time zone."),
    (PermissionError(13, "Permission denied", "/x"), 1, "/x: Permission denied."),
    (OSError(28, "No space left on device"), 1, "No space left on device."),
    (KeyError("x"), 1, "Unexpected KeyError: 'x'. TASKQ_DEBUG=1 shows the traceback."),
]


@pytest.mark.parametrize(("error", "code", "text"), CASES, ids=lambda v: type(v).__name__)
def test_error_is_one_sentence_and_an_exit_code(
    error: Exception, code: int, text: str, fake: Any, taskq: Any
) -> None:
    fake.answers["stats"] = error
    outcome = taskq("stats")
    assert outcome.exit_code == code
    assert outcome.stderr.startswith(text)
    assert outcome.stdout == ""
    assert 'File "' not in outcome.stderr


def test_a_refused_certificate_is_not_blamed_on_a_stopped_node(fake: Any, taskq: Any) -> None:
    fake.answers["stats"] = ConnectionFailed("the node's certificate was refused: expired")
    outcome = taskq("stats")
    assert outcome.exit_code == 3
    assert outcome.stderr.endswith("the node's certificate was refused: expired.\n")


@pytest.mark.parametrize(("error", "code", "text"), CASES, ids=lambda v: type(v).__name__)
def test_error_as_a_document(error: Exception, code: int, text: str, fake: Any, taskq: Any) -> None:
    fake.answers["stats"] = error
    outcome = taskq("stats", "--json")
    document = json.loads(outcome.stdout)["error"]
    assert document["kind"] == type(error).__name__
    assert document["message"].startswith(text)
    assert document["exit"] == outcome.exit_code == code
    if isinstance(error, QueueFull):
        assert (document["code"], document["retry_after"]) == ("QUEUE_FULL", 1.5)


def test_traceback_only_when_asked_for(
    fake: Any, taskq: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    fake.answers["stats"] = KeyError("x")
    monkeypatch.setenv("TASKQ_DEBUG", "1")
    assert "Traceback (most recent call last)" in taskq("stats").stderr


def test_an_error_outside_a_command_has_one_traceback(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(cli, "main", Mock(side_effect=KeyError("x")))
    monkeypatch.setenv("TASKQ_DEBUG", "1")
    assert run(["stats"]) == exits.FAILED
    assert capsys.readouterr().err.count("Traceback (most recent call last)") == 1


@pytest.mark.parametrize(
    "reason",
    ["WRONG_VERSION_NUMBER", "TLSV1_ALERT_UNKNOWN_CA", "UNSUPPORTED_PROTOCOL", "SOMETHING_NEW"],
)
def test_a_tls_error_is_not_blamed_on_a_stopped_node(reason: str) -> None:
    error = ssl.SSLError()
    error.reason = reason
    assert "Is it running?" not in sentence(tls.failure(error, "node"))


def test_a_port_that_requires_tls_is_not_blamed_on_a_stopped_node() -> None:
    assert "Is it running?" not in sentence(ConnectionFailed(f"node:6379: {tls.WANTS_TLS}"))


def test_the_name_of_a_host_does_not_make_a_tls_error() -> None:
    assert "Is it running?" in sentence(ConnectionFailed("certificates:6379: Connection refused"))


def test_ctrl_c_is_130(fake: Any, taskq: Any) -> None:
    fake.answers["stats"] = KeyboardInterrupt()
    assert taskq("stats").exit_code == exits.INTERRUPTED == exit_code_of(KeyboardInterrupt())


def test_wrong_url_is_a_mistake_on_the_command_line(fake: Any, taskq: Any) -> None:
    outcome = taskq("stats", "--url", "http://x")
    assert outcome.exit_code == 2
    assert "--url / TASKQ_URL: url: must start with taskq://" in outcome.stderr


@pytest.mark.parametrize(
    "arguments",
    [["stats", "--url", "http://x"], ["tasks", "--state", "x"], ["result"], ["nothing"]],
)
def test_a_wrong_command_line_is_a_document_as_well(
    arguments: list[str], fake: Any, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run([*arguments, "--json"]) == exits.USAGE
    told = capsys.readouterr()
    document = json.loads(told.out)["error"]
    assert (document["kind"], document["exit"]) == ("UsageError", 2)
    assert document["message"] in told.err
    assert run(arguments) == exits.USAGE
    assert capsys.readouterr().out == ""


def test_url_comes_from_option_or_environment(
    fake: Any, taskq: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    fake.answers["queues"] = []
    taskq("queues", "list")
    monkeypatch.setenv("TASKQ_URL", "taskq://a")
    taskq("queues", "list")
    taskq("queues", "list", "--url", "taskq://b", "--request-timeout", "2m")
    assert fake.made == [(None, 5.0), ("taskq://a", 5.0), ("taskq://b", 120.0)]


def test_unknown_command_names_the_nearest(taskq: Any) -> None:
    outcome = taskq("stat")
    assert outcome.exit_code == 2
    assert "Did you mean 'stats'?" in outcome.stderr


def test_help_documents_commands_and_exit_codes(taskq: Any) -> None:
    text = taskq("--help").stdout
    for word in ("demo", "submit", "redrive", "130", "Ctrl-C", "TASKQ_URL", "unknown: the request"):
        assert word in text


def test_every_command_has_a_help_page(taskq: Any) -> None:
    from taskq.cli.main import SECTIONS

    for name in (name for section in SECTIONS.values() for name in section):
        if name != "broker":  # that of tq-broker
            outcome = taskq(name, "--help")
            assert outcome.exit_code == 0, outcome.stderr
            assert outcome.stdout.startswith(f"Usage: taskq {name}")


@pytest.mark.parametrize("command", ["up", "broker", "config", "repair x", "demo"])
def test_without_the_broker_it_says_what_to_install(
    command: str, taskq: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "taskq.cli.local.processes.process.importlib.util.find_spec", lambda _: None
    )
    outcome = taskq(*command.split())
    assert outcome.exit_code == 1
    assert "are not installed: pip install " in outcome.stderr
    assert "[broker]'" in outcome.stderr


def test_version_names_package_protocol_and_storage(taskq: Any) -> None:
    *lines, build = taskq("--version").stdout.splitlines()
    assert re.fullmatch(r"build (compiled|pure Python \(.+\))", build)
    names = ("taskq-cluster", "protocol", "feature level", "storage format")
    assert len(lines) == len(names)
    for name, line in zip(names, lines, strict=True):
        assert re.fullmatch(rf"{name} \d[\d.]*(dev\d+| to \d+)?", line), line


def test_what_is_looked_for_is_what_the_extra_installs() -> None:
    pyproject = tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text())
    extra = pyproject["project"]["optional-dependencies"]["broker"]
    installed = {re.split(r"[^a-z0-9-]", requirement)[0] for requirement in extra}
    assert set(BROKER_MODULES) <= installed


def test_exit_codes_are_documented_as_they_are() -> None:
    page = (Path(__file__).parents[3] / "docs" / "reference/command-line.md").read_text()
    rows = re.findall(r"^\| (\d+) \| (.*) \|$", page, re.M)
    assert [(int(code), about) for code, about in rows] == list(exits.ABOUT)


def test_a_key_that_is_none_is_told_of_its_variable(taskq: Any, monkeypatch: Any) -> None:
    monkeypatch.setenv("TASKQ_API_KEY", "@/nowhere/key")
    outcome = taskq("stats")
    assert outcome.exit_code == 2
    assert "Invalid value for TASKQ_API_KEY" in outcome.stderr


@pytest.mark.parametrize(
    ("variables", "words"),
    [
        ({"TASKQ_API_KEY": "@/nowhere/key"}, "TASKQ_API_KEY: the file /nowhere/key cannot be"),
        ({"TASKQ_API_KEY": "two words"}, "TASKQ_API_KEY: TASKQ_API_KEY contains several words"),
        ({"TASKQ_CA_FILE": "nofile"}, "TASKQ_CA_FILE: nofile: No such file or directory"),
        ({"TASKQ_KEY_FILE": "nofile"}, "TASKQ_KEY_FILE: requires TASKQ_CERT_FILE"),
        (
            {"TASKQ_CERT_FILE": __file__, "TASKQ_KEY_FILE": __file__},
            f"TASKQ_CERT_FILE: {__file__} contains no certificate (PEM)",
        ),
    ],
)
def test_a_variable_that_is_wrong_is_named_and_not_the_url(
    taskq: Any, monkeypatch: Any, variables: dict[str, str], words: str
) -> None:
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    failed = taskq("stats", "--url", "taskqs://127.0.0.1:1")
    assert failed.exit_code == 2
    assert f"Invalid value for {words}" in failed.stderr
    assert "--url" not in failed.stderr


def test_a_file_that_the_url_names_is_its_mistake(taskq: Any) -> None:
    failed = taskq("stats", "--url", "taskqs://127.0.0.1:1?ca_file=nofile")
    assert "Invalid value for --url / TASKQ_URL: ca_file: nofile: No such" in failed.stderr


def test_help_begins_with_the_common_commands_and_lists_each_command_once(taskq: Any) -> None:
    commands = taskq("--help").stdout.partition("Common commands:")[2].partition("Exit codes")[0]
    names = re.findall(r"^  ([a-z-]+)  ", commands, re.M)
    assert names[:3] == ["dev", "up", "worker"]
    assert len(names) == len(set(names))
