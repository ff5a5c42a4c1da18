"""Rows of tables, and goals, as RESULTS.md shows them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

# A measurement.
Row = Mapping[str, Any]


def goal(text: str, met: bool) -> str:
    """A goal, and whether it was met."""
    return f"{text}: {'met' if met else 'missed'}"


def head(*cells: str) -> list[str]:
    return [line(*cells), "|" + "---|" * len(cells)]


def line(*cells: object) -> str:
    return "| " + " | ".join(str(cell) for cell in cells) + " |"
