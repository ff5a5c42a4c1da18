"""Describes when an experiment ran, with which code, and on which machine."""

import os
import platform
import subprocess
import tomllib
from datetime import UTC, datetime
from pathlib import Path

ROOT = Path(__file__).parents[1]
# The paths of the product, as arguments of git.
SOURCES = ("--", ":/taskq", ":/cluster")


def stamp() -> dict[str, str]:
    """The fields that every result has. A process priority other than 0 is part of `machine`."""
    priority = os.nice(0)
    return {
        "when": datetime.now(UTC).strftime("%Y-%m-%d %H:%M"),
        "version": version(),
        "commit": commit(),
        "machine": f"{os.cpu_count()} cores, Python {platform.python_version()}"
        + (f", nice {priority}" if priority else ""),
    }


def version() -> str:
    """The version of this tree. The installed metadata may be older."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
    return str(project["version"])


def commit() -> str:
    """The commit that was tried, with `+` if the product differs from it."""
    try:
        head = git("rev-parse", "--short", "HEAD")
        return head + ("+" if git("status", "--porcelain", *SOURCES) else "")
    except OSError, subprocess.CalledProcessError:
        return "unknown"


def git(*words: str) -> str:
    """The output of a git command. Raises OSError or CalledProcessError."""
    done = subprocess.run(["git", *words], cwd=ROOT, capture_output=True, text=True, check=True)
    return done.stdout.strip()
