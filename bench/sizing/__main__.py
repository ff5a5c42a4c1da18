"""Runs the sizing benchmark, and updates the tables in docs/operations/sizing.md."""

import signal
import sys
from typing import Any

import click

from bench.report.record import ROOT, finish
from bench.sizing import loads
from bench.sizing.tables import with_tables
from taskq.limits import KIB

PAGE = ROOT / "docs/operations/sizing.md"
SIZES = (100, KIB)


@click.command(context_settings={"show_default": True})
@click.option("--scale", default=1.0, type=click.FloatRange(0.01, 1), help="Share of each load.")
@click.option("--keep/--no-keep", default=True, help="Keep the figures, and rewrite the page.")
def main(*, scale: float, keep: bool) -> None:
    """Measure processor time, disk and memory for a task and a step, and idle processes."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Stop the servers on SIGTERM, too.
    results: dict[str, dict[str, Any]] = {str(size): {} for size in SIZES}
    for size in SIZES:
        for name, load in loads.loads_of(size).items():
            submits = max(round(load.submits * scale), 1)
            figures = loads.measure(load._replace(submits=submits))
            results[str(size)][name] = figures
            print(f"{name}, {size} B: {figures['rate']:,.0f}/s", file=sys.stderr)
    row = finish("sizing", {"loads": results, "idle": loads.idle(loads.IDLE_SECS)}, keep=keep)
    if keep:
        PAGE.write_text(with_tables(PAGE.read_text("utf-8"), row), "utf-8")


if __name__ == "__main__":
    main()
