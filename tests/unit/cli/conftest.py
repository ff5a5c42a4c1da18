"""Fixtures that run the command line in this process, against a test broker or a fake client.

Use `broker` for normal cluster behaviour. `fake` is a client that answers from a table. Use it for
several members, older versions, network failures, and values that only a damaged or hostile node
would send.
"""

import threading
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from typing import Any, Self

import pytest
from click.testing import CliRunner, Result

from taskq.cli import command
from taskq.cli.main import cli
from taskq.cli.members import survey
from taskq.client import Client
from taskq.errors import ErrorCode, NotFound
from taskq.testing import Broker

# The date at which the broker's time begins.
NOW = datetime(2026, 11, 21, 12, 0, 0, 123000, tzinfo=UTC)


@pytest.fixture
def urls() -> list[str | None]:
    """Provides the URL that each command tried to connect to, before `broker` replaced it."""
    return []


@pytest.fixture
def broker(urls: list[str | None], monkeypatch: pytest.MonkeyPatch) -> Iterator[Broker]:
    """Provides an in-memory broker, which the command line reaches without a socket.

    Unit tests may start no thread. If a start fails with Python's own error, a blocking client runs
    its event loop in the caller's thread.
    """

    def no_thread(_: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    def connect(url: str | None, timeout: float, name: str) -> Client:
        urls.append(url)
        return test_broker.client(timeout=timeout, name=name)

    monkeypatch.setattr(threading.Thread, "start", no_thread)
    with Broker(start=NOW) as test_broker:
        monkeypatch.setattr(command, "Client", connect)
        yield test_broker


@pytest.fixture
def client(broker: Broker) -> Client:
    return broker.client()


class FakeClient:
    """A client that records its calls, and answers them from a table.

    - `answers`: for each method's name, a value, an exception, or a function of the arguments.
    - `calls`: the name, the arguments and the keyword arguments of each call.
    - `made`: the URL and the timeout of each client that was created.
    """

    answers: dict[str, Any]
    calls: list[tuple[str, tuple[Any, ...], dict[str, Any]]]
    made: list[tuple[Any, ...]]

    def __init__(self, url: str | None, timeout: float, name: str) -> None:
        if url is not None and not url.startswith("taskq"):
            raise ValueError("url: must start with taskq:// or taskqs://")
        self.made.append((url, timeout))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        """Does nothing, because there is no connection to close."""

    def __getattr__(self, name: str) -> Callable[..., Any]:
        def method(*args: Any, **kwargs: Any) -> Any:
            self.calls.append((name, args, kwargs))
            answer = self.answers[name]
            if isinstance(answer, BaseException):
                raise answer
            return answer(*args, **kwargs) if callable(answer) else answer

        return method


@pytest.fixture
def fake(monkeypatch: pytest.MonkeyPatch) -> type[FakeClient]:
    """Makes the command line use a new subclass of `FakeClient`, and provides that class."""
    client_class = type("Fake", (FakeClient,), {"answers": {}, "calls": [], "made": []})
    client_class.answers["statuses"] = lambda task_ids, **_: [None] * len(task_ids)
    client_class.answers["call"] = NotFound(ErrorCode.NOT_FOUND, "not found")
    monkeypatch.setattr(command, "Client", client_class)
    monkeypatch.setattr(survey, "ask_all", lambda *_: {})
    return client_class


@pytest.fixture
def taskq(monkeypatch: pytest.MonkeyPatch) -> Callable[..., Result]:
    """Provides a function that runs the command line, and captures stdout and stderr separately."""
    for variable in ("TASKQ_URL", "TASKQ_API_KEY", "TASKQ_DEBUG"):
        monkeypatch.delenv(variable, raising=False)
    monkeypatch.setenv("COLUMNS", "160")

    def run(*arguments: str, stdin: str | None = None) -> Result:
        return CliRunner().invoke(cli, list(arguments), input=stdin, prog_name="taskq")

    return run
