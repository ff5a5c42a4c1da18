"""Fixtures that run the command line in this process, against the in-memory broker."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest

from taskq.cli import command
from taskq.testing import Broker
from tests.unit.cli.conftest import taskq  # noqa: F401 - a fixture


@pytest.fixture
def broker(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Broker]:
    """A broker in memory, to which the command line connects."""
    request.getfixturevalue("taskq")  # first, because it clears the variable
    with Broker() as made:
        monkeypatch.setenv("TASKQ_URL", made.url)
        yield made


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
    """Somebody at the terminal."""
    monkeypatch.setattr(command, "ask", somebody := Person())
    return somebody
