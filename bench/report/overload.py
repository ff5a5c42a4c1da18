"""Judges the results of `bench.overload`, and renders their lines and their plot."""

from collections.abc import Iterator

from bench.report.lines import Line
from bench.report.markdown import Row

# The file of the plot, beside RESULTS.md.
PLOT = "overload.svg"
# At the highest load, completions must reach this share of their best rate.
SHARE_GOAL = 0.8
# After a burst, the rate counts as back at this share, which allows for the machine's noise.
RECOVERED_SHARE = 0.9
RECOVERY_GOAL_SECS = 30.0
# While the cluster has room, it must accept this share of the offered tasks.
ROOM_SHARE_GOAL = 0.9

# In pixels: the picture, and the edges of the area inside the axes.
_WIDTH = 640
_HEIGHT = 340
_LEFT = 70
_RIGHT = 540
_TOP = 64
_BOTTOM = 286
_STYLE = """<style>
svg { font: 13px system-ui, "Segoe UI", "Noto Sans", sans-serif; fill: #1c2026 }
.title { font-size: 14px; font-weight: 600 } .unit { font-size: 12px; fill: #565b61 }
.paper { fill: #fff } .grid { stroke: #e3e6ea } polyline { fill: none; stroke-width: 2 }
.completed { fill: #2a66de } .completed polyline { stroke: #2a66de }
.accepted { fill: #6b7482 } .accepted polyline { stroke: #aab2bf }
@media (prefers-color-scheme: dark) {
  svg { fill: #e9eaec } .unit, .accepted { fill: #aab2bf } .paper { fill: #171b22 }
  .grid { stroke: #2b313b } .completed { fill: #7aa5ff } .completed polyline { stroke: #7aa5ff }
}
</style>"""


def share_of_best(row: Row) -> float:
    """Returns the completions at the highest load, as a share of the best at any load."""
    rates: list[float] = [point["completed"] for point in row["points"]]
    return rates[-1] / max(rates)


def is_missed(row: Row) -> bool:
    """Returns whether a run has missed one of its goals."""
    has_recovered = row["burst"]["recovery_secs"] is not None
    room = row["room"]
    accepted_rate = min(room["accepted_same"], room["accepted_other"])
    return (
        share_of_best(row) < SHARE_GOAL
        or row["leases_expired"] > 0
        or not has_recovered
        or accepted_rate < ROOM_SHARE_GOAL * room["offered"]
    )


def lines(row: Row) -> Iterator[Line]:
    """Yields the lines for RESULTS.md."""
    highest = row["points"][-1]
    heartbeat_secs = max(point["heartbeat_secs"] for point in row["points"])
    yield Line(
        f"{highest['factor']:g} times the capacity is offered, with {row['backlog']:,} tasks"
        f" waiting ([plot]({PLOT}))",
        f"{highest['completed']:,}/s completed, {share_of_best(row):.2f} of the best rate;"
        f" {highest['accepted']:,}/s accepted; slowest heartbeat {heartbeat_secs:.2f} s;"
        f" {row['leases_expired']} leases expired",
    )
    burst = row["burst"]
    secs = burst["recovery_secs"] or RECOVERY_GOAL_SECS
    yield Line(
        f"the rate after a burst that left {burst['backlog']:,} tasks waiting",
        f"{burst['after']:,}/s within {secs:.0f} s of the backlog's end; {burst['before']:,}/s"
        " before the burst",
    )
    if room := row.get("room"):
        yield Line(
            f"{room['offered']:,}/s are offered, with {row['backlog']:,} tasks waiting for workers"
            " that their tasks limit",
            f"{room['accepted_same']:,}/s accepted for the workers' queue, and"
            f" {room['accepted_other']:,}/s for another; {room['completed']:,}/s completed",
        )


def plot(row: Row) -> str:
    """Returns the SVG that shows the accepted and the completed tasks for each offered load."""
    points = row["points"]
    highest_rate = max(max(point["accepted"], point["completed"]) for point in points)
    step = next(step for step in (1_000, 2_000, 5_000, 10_000, 50_000) if highest_rate <= 6 * step)
    top_rate = (highest_rate // step + 1) * step

    def x_of(factor: float) -> float:
        return float(_LEFT + (_RIGHT - _LEFT) * factor / points[-1]["factor"])

    def y_of(rate: float) -> float:
        return float(_BOTTOM - (_BOTTOM - _TOP) * rate / top_rate)

    shapes = [
        '<text class="title" x="20" y="28">Tasks per second, when more are offered</text>',
        f'<text class="unit" x="20" y="46">three nodes, {row["backlog"]:,} tasks waiting</text>',
        f'<text class="unit" x="{(_LEFT + _RIGHT) // 2}" y="{_BOTTOM + 40}" text-anchor="middle">'
        f"offered load, in multiples of the capacity ({row['capacity']:,} tasks per second)</text>",
    ]
    for rate in range(0, top_rate + 1, step):
        shapes += [
            f'<path class="grid" d="M{_LEFT} {y_of(rate):.0f}H{_RIGHT}"/>',
            f'<text class="unit" x="{_LEFT - 8}" y="{y_of(rate) + 4:.0f}" text-anchor="end">'
            f"{rate:,}</text>",
        ]
    shapes += [
        f'<text class="unit" x="{x_of(point["factor"]):.0f}" y="{_BOTTOM + 18}"'
        f' text-anchor="middle">{point["factor"]:g}</text>'
        for point in points
    ]
    # The labels move apart, because the two lines may end at the same rate.
    lower, upper = sorted(("accepted", "completed"), key=lambda name: points[-1][name])
    for name, label_shift in ((lower, 12), (upper, -3)):
        places = [(x_of(point["factor"]), y_of(point[name])) for point in points]
        shapes += _series(name, places, label_shift)
    size = f'width="{_WIDTH}" height="{_HEIGHT}"'
    svg = f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {_WIDTH} {_HEIGHT}">'
    return "\n".join([svg, _STYLE, f'<rect class="paper" {size} rx="6"/>', *shapes, "</svg>\n"])


def _series(name: str, places: list[tuple[float, float]], label_shift: int) -> Iterator[str]:
    path = " ".join(f"{x:.0f},{y:.0f}" for x, y in places)
    yield f'<g class="{name}"><polyline points="{path}"/>'
    for x, y in places:
        yield f'<circle cx="{x:.0f}" cy="{y:.0f}" r="3.5"/>'
    last_x, last_y = places[-1]
    yield f'<text x="{last_x + 12:.0f}" y="{last_y + label_shift:.0f}">{name}</text></g>'
