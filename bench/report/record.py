"""Stores the latest result of each load as a line of JSON, and regenerates RESULTS.md."""

import json
import os
import platform
import subprocess
from collections.abc import Iterable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from bench.report import overload
from bench.report.markdown import Row
from bench.report.page import PLOT, page
from bench.report.plot import plot
from chaos import stamp
from taskq.compiled import BUILD

ROOT = Path(__file__).parents[2]
RESULTS = ROOT / "bench/results"
PAGE = RESULTS.with_name("RESULTS.md")
# A measurement replaces the one before that is alike in these fields; without fields, any.
SAME = {
    "results": ("load",),
    "schedules": ("experiment",),
    "peers": ("part",),
    "workflows": ("part",),
    "speed": ("part",),
    "stalls": ("ids",),
    "where": ("load",),
    "backlog": ("tasks", "size", "queues"),
}


def is_of_present_code(row: Row) -> bool:
    """Whether it was measured on the compiled build of the sources as they are now."""
    if row["version"] != stamp.version() or row.get("build") != "compiled":
        return False
    try:
        return not stamp.git("diff", "--name-only", row["commit"], *stamp.SOURCES)
    except OSError, subprocess.CalledProcessError:  # also for a commit with `+`
        return False


def circumstances() -> dict[str, Any]:
    """When, of which code, and on what kind of machine something was just measured."""
    return {
        "when": datetime.now(UTC).strftime("%Y-%m-%d %H:%M"),
        "version": stamp.version(),
        "commit": stamp.commit(),
        "build": "compiled" if BUILD.is_compiled else "pure",
        "load_average": round(os.getloadavg()[0], 1),
        "machine": f"{os.cpu_count()} cores, Python {platform.python_version()}",
    }


def finish(name: str, figures: Row, *, keep: bool) -> Row:
    """Ends a benchmark: prints its figures with their circumstances as JSON, and may save them."""
    row = {**circumstances(), **figures}
    print(json.dumps(row), flush=True)
    if keep:
        save(name, row)
    return row


def save(name: str, *rows: Row) -> None:
    """Puts measurements into `name`.jsonl, in the place of older ones of the same, and makes the
    page anew."""
    path, same = RESULTS / f"{name}.jsonl", SAME.get(name, ())
    path.touch()
    kept = {_key(row, same): row for row in map(json.loads, path.read_text().splitlines())}
    kept |= {_key(row, same): row for row in rows}
    path.write_text("".join(json.dumps(row, sort_keys=True) + "\n" for row in kept.values()))
    write_page()


def write_page() -> None:
    rows, version = results(), stamp.version()
    PAGE.write_text(page(rows, version), "utf-8")
    PAGE.with_name(PLOT).write_text(plot(rows, version), "utf-8")
    for row in rows.get("overload", ()):
        PAGE.with_name(overload.PLOT).write_text(overload.plot(row), "utf-8")


def _key(row: Row, same: Iterable[str]) -> tuple[Any, ...]:
    return tuple(row[name] for name in same)


def results() -> dict[str, list[Row]]:
    """The rows of each file of measurements, by its name."""
    return {
        path.stem: [json.loads(line) for line in path.read_text().splitlines()]
        for path in sorted(RESULTS.glob("*.jsonl"))
    }
