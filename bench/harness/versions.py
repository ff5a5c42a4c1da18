"""Finds the versions of taskq that a benchmark compares."""

import subprocess
from pathlib import Path

import click

from bench.harness.earlier import ROOT, tree_of
from bench.peers import ours


def trees_of(against: str | None, home: Path) -> dict[str, Path]:
    """Returns the source folders of this version and of `--against`, by their display names.

    Raises UsageError unless both versions are compiled, or both are pure Python.
    """
    if not against:
        return {ours.NAME: ROOT}
    try:
        commit, tree = tree_of(against, home)
    except subprocess.CalledProcessError:
        raise click.UsageError(f"--against: {against} is not a commit or a clone") from None
    own_build = ours.build_of(ROOT)
    other_build = ours.build_of(tree)
    if own_build != other_build:
        raise click.UsageError(
            f"this build is {own_build}, but that of {against} is {other_build}."
            " Compile both, or set TASKQ_BUILD=pure"
        )
    return {ours.NAME: ROOT, f"{ours.NAME} at {commit}": tree}
