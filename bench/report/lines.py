"""Defines the lines of RESULTS.md, and calculates their ratios.

A figure is the median of its runs, and a ratio is one figure divided by another. The tables and
the plot therefore always agree on which system is ahead.
"""

from collections.abc import Sequence
from typing import NamedTuple

from bench.peers.tables import OURS, against
from bench.report.markdown import Row


class Comparison(NamedTuple):
    """The result of another system, or of another version of taskq, under the same load."""

    system: str
    figure: str
    # taskq's figure divided by this one.
    ratio: str


class Line(NamedTuple):
    """One measurement of taskq, formatted for RESULTS.md."""

    what: str
    figure: str
    rivals: Sequence[Comparison] = ()
    earlier: Sequence[Comparison] = ()


def compared_line(
    what: str, figures: Row, key: str, form: str, *, quantity: str = "time", note: str = ""
) -> Line:
    """Returns a line that compares taskq with the other systems in `figures`, the best first.

    - `figures`: for each system, its medians and its `runs`.
    - `key`: the figure to compare. Higher is better for "rate", and lower for all others.
    - `form`: a format string, which is filled with a system's medians.
    - `quantity`: what the figure measures, unless it is the rate.
    - `note`: follows taskq's figure.
    """
    is_rate = key == "rate"
    rivals = []
    earlier = []
    for name in sorted(figures, key=lambda name: figures[name][key], reverse=is_rate):
        ratio = _ratio(figures, name, key, "rate" if is_rate else quantity)
        comparison = Comparison(name, form.format_map(figures[name]), ratio)
        if is_earlier_version(name):
            earlier.append(comparison)
        elif not name.startswith(OURS):
            rivals.append(comparison)
    return Line(what, form.format_map(figures[OURS]) + note, rivals, earlier)


def is_earlier_version(system: str) -> bool:
    """Returns whether this is the name that `--against` gives to another version of taskq."""
    return system.startswith(f"{OURS} at ")


def _ratio(figures: Row, system: str, key: str, quantity: str) -> str:
    """Formats the ratio of two medians, with the range of the ratios of single rounds."""
    text = f"{_factor(figures[OURS][key] / figures[system][key])} x the {quantity}"
    if len(figures[system].get("runs", ())) < 2:
        return text
    rounds = against(figures, system, key)
    return f"{text} ({_factor(min(rounds))} to {_factor(max(rounds))})"


def _factor(ratio: float) -> str:
    return f"{ratio:.3f}" if ratio < 0.1 else f"{ratio:.2f}"
