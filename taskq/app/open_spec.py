"""A spec whose arguments have placeholders. Only a graph can submit it."""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import Any, NoReturn

from taskq.client.submission import TaskSpec


class HasPlaceholders(TypeError):
    """A call cannot be packed yet. `body` is its payload as data."""

    def __init__(self, title: str, body: Any) -> None:
        super().__init__(
            f"{title}: an argument is the placeholder of a part; pass .spec(...) to graph.add"
        )
        self.body = body


@dataclass(slots=True, kw_only=True)
class OpenSpec(TaskSpec[Any]):
    """`body` stands for the payload. If the unique key, lane or tags depend on the arguments,
    `keys` has those of their options that differ from the task's definition."""

    body: Any
    keys: dict[str, Any] | None

    @staticmethod
    def of(spec: TaskSpec, body: Any, keys: dict[str, Any] | None) -> OpenSpec:
        """With the fields of a spec."""
        given = {one.name: getattr(spec, one.name) for one in fields(spec)}
        return OpenSpec(**given, body=body, keys=keys)

    def command(self) -> NoReturn:
        """Raises TypeError."""
        raise HasPlaceholders(self.name, self.body)
