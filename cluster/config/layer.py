"""Holds the unvalidated settings from one source of configuration.

The file, the environment and the command line each produce a `Layer`, and `load.py` merges the
layers. Each value records where it was set, for error messages.
"""

from dataclasses import dataclass, field

from cluster.config.mistakes import Mistake


@dataclass(frozen=True, slots=True)
class Given:
    """A value as the user gave it, and where it was set."""

    value: object
    source: str  # such as "taskq.yaml line 3" or "command line"
    places: tuple[str, ...] = ()  # for a list, the source of each item, if known

    def source_of(self, index: int) -> str:
        """Returns where the list item at `index` was set."""
        return self.places[index] if index < len(self.places) else self.source


@dataclass(slots=True)
class Layer:
    """The values of one source by path (`group.key`), and the errors found while reading it."""

    values: dict[str, Given] = field(default_factory=dict)
    mistakes: list[Mistake] = field(default_factory=list)

    def set(self, path: str, given: Given) -> None:
        """Stores a value. If `path` already has a value, records a mistake instead."""
        first = self.values.setdefault(path, given)
        if first is not given:
            self.mistakes.append(Mistake(path, f"also set by {first.source}", source=given.source))
