"""Renders `bench/rivals.svg` for the README, which compares taskq with the best other systems."""

from collections.abc import Callable, Iterator, Mapping
from html import escape
from statistics import median
from typing import NamedTuple

from bench.peers.tables import OURS
from bench.report.lines import is_earlier_version
from bench.report.markdown import Row
from bench.report.parts import PARTS
from bench.report.speed import FRESH

_RIVAL_COUNT = 2
# In pixels. Two panels stand side by side; a bar has a name on its left and a figure on its right.
_MARGIN = 20
_PANEL_WIDTH = 410
_NAME_WIDTH = 178
_BAR_WIDTH = 150
_TITLE_HEIGHT = 44
_BAR_HEIGHT = 22
# This bar does not compete with the aged clusters in its panel, so it comes last, as an outline.
_BASELINE = OURS + FRESH
_STYLE = """<style>
svg { font: 13px system-ui, "Segoe UI", "Noto Sans", sans-serif; fill: #1c2026 }
.title { font-size: 14px; font-weight: 600 } .unit { font-size: 12px; fill: #565b61 }
.paper { fill: #fff } .ours { fill: #2a66de } .rival rect { fill: #aab2bf }
.baseline { fill: #565b61 } .baseline rect { fill: none; stroke: #5286ee; stroke-dasharray: 3 2 }
@media (prefers-color-scheme: dark) {
  svg { fill: #e9eaec } .unit, .baseline { fill: #aab2bf }
  .paper { fill: #171b22 } .ours { fill: #7aa5ff } .rival rect { fill: #667184 }
}
</style>"""

# A figure for each system.
Bars = dict[str, float]


class Panel(NamedTuple):
    """One load."""

    part: str
    title: str
    bars: Callable[[Row], Bars]
    # The unit of a time. Without one, the figures are rates.
    unit: str = ""


def _each(figures: Row, figure: str = "rate") -> Bars:
    return {name: medians[figure] for name, medians in figures.items()}


def _loop(row: Row) -> Bars:
    return {**_each(row["plain"]), f"{OURS}, in a pipeline": row["plain"][OURS]["pipeline_rate"]}


def _celery(row: Row) -> Bars:
    """The second figure of a run is the number of tasks that were run in a second."""
    return {name: median(run[name][1] for run in row["runs"]) for name in row["fates"]}


_PANELS = (
    Panel(
        "batches",
        "Fresh cluster: batches of small tasks",
        lambda row: _each(row["life_cycles"]["100"]),
    ),
    Panel(
        "aged", "Aged cluster: a backlog, tasks of mixed sizes", lambda row: _each(row["figures"])
    ),
    Panel("batches-10k", "Batches of 10 KiB tasks", lambda row: _each(row["figures"])),
    Panel(
        "batches-10k-backlog",
        "Batches of 10 KiB tasks, with a backlog",
        lambda row: _each(row["figures"]),
    ),
    Panel("plain", "Tasks completed, from a loop of submits", _loop),
    Panel("steps", "Workflows of ten steps", lambda row: _each(row["figures"])),
    Panel("celery", "Tasks run by Celery, with each broker", _celery),
    Panel("submits", "One submit", lambda row: _each(row["submits"]["1"], "p50_ms"), "ms"),
    Panel("fan-out", "1,000 tasks and a callback", lambda row: _each(row["figures"], "secs"), "s"),
    Panel(
        "asks",
        "A request to a workflow with a long history",
        lambda row: _each(row["figures"], "last_ms"),
        "ms",
    ),
)


def plot(results: Mapping[str, list[Row]], version: str) -> str:
    """Returns the SVG for the rows in `results`, by file, that count for `version`."""
    rows = {part.name: part.rows(results, version) for part in PARTS}
    panels = [(panel, _shown(panel, row)) for panel in _PANELS for row in rows[panel.part]]
    shapes = []
    top = _MARGIN
    for first in range(0, len(panels), 2):
        pair = panels[first : first + 2]
        for column, (panel, bars) in enumerate(pair):
            place = f"translate({_MARGIN + column * _PANEL_WIDTH} {top})"
            shapes += [f'<g transform="{place}">', *_drawn(panel, bars), "</g>"]
        top += _TITLE_HEIGHT + _BAR_HEIGHT * max(len(bars) for _, bars in pair) + _MARGIN
    width = _MARGIN + 2 * _PANEL_WIDTH
    size = f'width="{width}" height="{top}"'
    svg = f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {width} {top}">'
    return "\n".join([svg, _STYLE, f'<rect class="paper" {size} rx="6"/>', *shapes, "</svg>\n"])


def _shown(panel: Panel, row: Row) -> Bars:
    """Returns the bars of taskq and its best rivals, the winner first."""
    bars = panel.bars(row)
    names = [name for name in bars if not is_earlier_version(name)]
    names.sort(key=lambda name: bars[name], reverse=not panel.unit)
    names.sort(key=lambda name: name == _BASELINE)
    left_out = [name for name in names if not name.startswith(OURS)][_RIVAL_COUNT:]
    return {name: bars[name] for name in names if name not in left_out}


def _drawn(panel: Panel, bars: Bars) -> Iterator[str]:
    scale = "time: shorter is better" if panel.unit else "per second: longer is better"
    yield f'<text class="title" y="14">{panel.title}</text><text class="unit" y="32">{scale}</text>'
    for index, (name, value) in enumerate(bars.items()):
        length = _BAR_WIDTH * value / max(bars.values())
        figure = f"{value:.2f} {panel.unit}" if panel.unit else f"{value:,.0f}"
        yield (
            f'<g class="{_css_class(name)}"'
            f' transform="translate(0 {_TITLE_HEIGHT + index * _BAR_HEIGHT})">'
            f'<text y="13">{escape(name)}</text>'
            f'<rect x="{_NAME_WIDTH}" width="{length:.1f}" height="16" rx="2"/>'
            f'<text x="{_NAME_WIDTH + length + 6:.0f}" y="13">{figure}</text></g>'
        )


def _css_class(system: str) -> str:
    if system == _BASELINE:
        return "baseline"
    return "ours" if system.startswith(OURS) else "rival"
