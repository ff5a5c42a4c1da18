"""Fixtures that run the command line in this process, against the in-memory broker."""

from collections.abc import Callable, Iterator

import pytest

from taskq.cli import command
from taskq.testing import Broker
from tests.unit.cli.conftest import taskq  # noqa: F401 - a fixture


@pytest.fixture
def broker(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Broker]:
    """Provides an in-memory broker, and points the command line to it."""
    request.getfixturevalue("taskq")  # This must come first: it clears TASKQ_URL.
    with Broker() as test_broker:
        monkeypatch.setenv("TASKQ_URL", test_broker.url)
        yield test_broker


class Person:
    """Answers questions with `answer`, after calling `meanwhile`."""

    def __init__(self) -> None:
        self.questions: list[str] = []
        self.answer = True
        self.meanwhile: Callable[[], object] = lambda: None

    def __call__(self, question: str) -> bool:
        self.questions.append(question)
        self.meanwhile()
        return self.answer


@pytest.fixture
def person(monkeypatch: pytest.MonkeyPatch) -> Person:
    """Replaces the command line's prompts with a `Person`, and provides it."""
    user = Person()
    monkeypatch.setattr(command, "ask", user)
    return user
