"""Describes errors in a configuration.

Loading collects a `Mistake` for each error, and then raises one `ConfigError` with all of them.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from taskq.errors import TaskqError


@dataclass(frozen=True, slots=True)
class Mistake:
    """One error in a configuration."""

    path: str  # the setting, such as "broker.port"
    reason: str  # what is wrong, and what is allowed
    given: str = ""  # the value as text, or empty if the setting was not set
    source: str = ""  # where the value was set, or empty
    # For a contradiction between settings, all the settings involved. The contradiction is only
    # reported if each of them is valid on its own.
    paths: tuple[str, ...] = ()

    def __str__(self) -> str:
        head = f"{self.path} = {self.given}" if self.given else self.path
        place = f" ({self.source})" if self.source else ""
        return f"{head}{place}: {self.reason}"


class ConfigError(TaskqError):
    """The configuration cannot be used; the message lists every mistake, one per line."""

    def __init__(self, mistakes: Sequence[Mistake]) -> None:
        assert mistakes, "at least one is required"
        count = len(mistakes)
        errors = "1 error:" if count == 1 else f"{count} errors:"
        head = "The configuration has " + errors
        super().__init__("\n".join([head, *(f"  {mistake}" for mistake in mistakes)]))
        self.mistakes = tuple(mistakes)

    def __reduce__(self) -> tuple[type, tuple[tuple[Mistake, ...]]]:
        return type(self), (self.mistakes,)
