"""What was measured, kept: the newest line of JSON of each load, and the page made of them."""

from __future__ import annotations

import json
import os
import platform
import subprocess
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from bench.report.page import page

RESULTS = Path(__file__).parents[1] / "results"
PAGE = RESULTS.with_name("RESULTS.md")
# A measurement replaces the one before that is alike in these fields; without fields, any.
SAME = {
    "results": ("load",),
    "schedules": ("experiment",),
    "peers": ("part",),
    "workflows": ("part",),
    "stalls": ("ids",),
    "where": ("load",),
    "backlog": ("tasks", "size", "queues"),
}


def commit() -> str:
    """The commit that is measured, with `+` where the tree differs from it."""
    try:
        head = _git("rev-parse", "--short", "HEAD")
        return head + ("+" if _git("status", "--porcelain", "--", ":/taskq", ":/cluster") else "")
    except (OSError, subprocess.CalledProcessError):
        return "unknown"


def _git(*words: str) -> str:
    done = subprocess.run(["git", *words], cwd=RESULTS, capture_output=True, text=True, check=True)
    return done.stdout.strip()


def circumstances() -> dict[str, Any]:
    """When, of which commit, and on what kind of machine something was just measured."""
    return {
        "when": datetime.now(UTC).strftime("%Y-%m-%d %H:%M"),
        "commit": commit(),
        "load_average": round(os.getloadavg()[0], 1),
        "machine": f"{os.cpu_count()} cores, Python {platform.python_version()}",
    }


def save(name: str, *rows: Mapping[str, Any]) -> None:
    """Puts measurements into `name`.jsonl, in the place of older ones of the same, and makes the
    page anew."""
    path, same = RESULTS / f"{name}.jsonl", SAME.get(name, ())
    path.touch()
    kept = {_key(row, same): row for row in map(json.loads, path.read_text().splitlines())}
    kept |= {_key(row, same): row for row in rows}
    path.write_text("".join(json.dumps(row, sort_keys=True) + "\n" for row in kept.values()))
    PAGE.write_text(page(measurements()))


def _key(row: Mapping[str, Any], same: Iterable[str]) -> tuple[Any, ...]:
    return tuple(row[name] for name in same)


def measurements() -> dict[str, str]:
    """The content of each file of measurements, by name."""
    return {path.stem: path.read_text() for path in sorted(RESULTS.glob("*.jsonl"))}
