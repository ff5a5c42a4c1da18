"""Runs the programs that a release needs, and says why one failed or is missing."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
from pathlib import Path

import click

_SHOWN_LINE_COUNT = 25
# These would let a program see the work tree, the caller's cluster or the caller's choice of build.
_OUR_VARIABLES = ("TASKQ", "PYTHON", "VIRTUAL_ENV")


class ReleaseFailed(click.ClickException):
    """A check or a build has failed; the text says what to do."""


def run(*words: str | Path, folder: Path, stdin: str = "", **variables: str) -> str:
    """Runs a command in `folder`, and returns its standard output. Raises ReleaseFailed."""
    kept = {name: text for name, text in os.environ.items() if not name.startswith(_OUR_VARIABLES)}
    command = [str(word) for word in words]
    done = subprocess.run(
        command,
        cwd=folder,
        env=kept | variables,
        input=stdin,
        capture_output=True,
        text=True,
        errors="replace",
        check=False,
    )
    if done.returncode != 0:
        lines = [*done.stdout.splitlines(), *done.stderr.splitlines()][-_SHOWN_LINE_COUNT:]
        title = f"`{shlex.join(command)}` ended with exit code {done.returncode}:"
        raise ReleaseFailed("\n    ".join([title, *lines]))
    return done.stdout


def lack_of_docker() -> str:
    """Why no image can be built; empty if one can."""
    if shutil.which("docker") is None:
        return "`docker` is not on PATH. As root on Debian, chaos/docker-engine.sh installs it"
    if subprocess.run(["docker", "info"], capture_output=True, check=False).returncode != 0:
        return "no Docker engine answers. As root on Debian, chaos/docker-engine.sh starts one"
    return ""


def lack_of_helm() -> str:
    """Why no chart can be packaged; empty if one can."""
    return "" if shutil.which("helm") else "`helm` is not on PATH. Install Helm 3 or later"
