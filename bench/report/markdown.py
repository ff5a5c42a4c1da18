"""Formats table rows and goals as Markdown."""

from collections.abc import Iterable, Mapping
from statistics import median
from typing import Any

# A measurement.
Row = Mapping[str, Any]
# Of more runs than this, a table shows the median and the range.
_SHOWN_COUNT_MAX = 5


def size_text(size: int) -> str:
    return f"{size} B" if size % 1024 else f"{size // 1024} KiB"


def goal(text: str, met: bool) -> str:
    """A goal, and whether it was met."""
    return f"{text}: {'met' if met else 'missed'}"


def head(*cells: str) -> list[str]:
    return [line(*cells), "|" + "---|" * len(cells)]


def line(*cells: object) -> str:
    return "| " + " | ".join(str(cell) for cell in cells) + " |"


def each_run(summary: Row, figure: str) -> list[float]:
    return [run[figure] for run in summary["runs"]]


def ratios(these: Iterable[float], those: Iterable[float]) -> list[float]:
    return [this / that for this, that in zip(these, those, strict=True)]


def shown(values: list[float], form: str) -> str:
    if len(values) > _SHOWN_COUNT_MAX:
        return f"{median(values):{form}} ({min(values):{form}} to {max(values):{form}})"
    return " / ".join(f"{value:{form}}" for value in values)
