"""The version of this node, and the errors if it cannot run the cluster's feature level (A14)."""

from __future__ import annotations

from importlib import metadata

from taskq.levels import Build


class OtherVersionNeeded(Exception):
    """This version must not go on with this data; the message tells which one can. Only entries
    that this version can read were applied."""


def _version() -> str:
    try:
        return metadata.version("taskq-cluster")
    except metadata.PackageNotFoundError:
        return "unknown"  # run from a folder that was never installed


OWN_BUILD = Build(_version())


def refuse_state(build: Build, level: int) -> None:
    """Raises OtherVersionNeeded unless this build can run a state of that feature level."""
    if not build.runs(level):
        raise OtherVersionNeeded(
            f"the state in the data folder has feature level {level}, and this is {build.text()}:"
            f" start a version that supports level {level}. Nothing was changed"
        )


def refuse_cluster(build: Build, level: int, peer_id: str, told: Build) -> None:
    """Raises OtherVersionNeeded if a peer tells a feature level that this build cannot run. A lower
    level does not matter, because the peer may be behind."""
    if level > build.level_max:
        raise OtherVersionNeeded(
            f"{peer_id} (taskq {told.version}) reports that the cluster has feature level {level},"
            f" and this is {build.text()}: start a version that supports level {level}. Nothing"
            " was changed"
        )
