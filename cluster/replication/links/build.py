"""Determines this node's version, and checks that it supports the cluster's feature level.

A `Build` is a version of taskq together with the range of levels that it supports (rule A14 in
`cluster/DESIGN.md`).
"""

from importlib import metadata

from taskq.levels import Build


class OtherVersionNeeded(Exception):
    """Raised if the data or the cluster requires a different version of taskq.

    The data is unharmed, because the node has applied only the log entries that it understands.
    """


def _version() -> str:
    try:
        return metadata.version("taskq-cluster")
    except metadata.PackageNotFoundError:
        return "unknown"  # the package is running from source, without being installed


OWN_BUILD = Build(_version())


def refuse_state(build: Build, level: int) -> None:
    """Raises OtherVersionNeeded unless this build can run a state of that feature level."""
    if not build.runs(level):
        raise OtherVersionNeeded(
            f"the state in the data folder has feature level {level}, and this is {build.text()}:"
            f" start a version that supports level {level}. Nothing was changed"
        )


def refuse_cluster(build: Build, level: int, peer_id: str, peer_build: Build) -> None:
    """Raises `OtherVersionNeeded` if a peer reports a feature level that is too high for `build`.

    A level that is too low is ignored, because the peer may simply be behind.
    """
    if level > build.level_max:
        raise OtherVersionNeeded(
            f"{peer_id} (taskq {peer_build.version}) reports that the cluster has feature"
            f" level {level}, and this is {build.text()}: start a version that supports level"
            f" {level}. Nothing was changed"
        )
