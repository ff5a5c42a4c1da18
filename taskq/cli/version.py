"""Builds the output of `taskq --version`.

The output includes the supported feature levels.
"""

from importlib import metadata

from taskq.cli.node_package import import_node_package
from taskq.commands import PROTOCOL_VERSION
from taskq.compiled import BUILD
from taskq.installation import DISTRIBUTION
from taskq.levels import LEVEL_MAX, LEVEL_MIN


def package_version() -> str:
    """Returns the version of the installed package."""
    try:
        return metadata.version(DISTRIBUTION)
    except metadata.PackageNotFoundError:
        return "unknown (not installed)"


def storage_format() -> str:
    """Returns the format version of the data folders that this installation writes."""
    import_node_package()
    try:
        from cluster.storage.folder.identity import IDENTITY_FORMAT
    except ImportError:
        return "none (the broker is not installed)"
    return str(IDENTITY_FORMAT)


def version_text() -> str:
    """Returns all versions of this installation, one per line."""
    return (
        f"{DISTRIBUTION} {package_version()}\n"
        f"protocol {PROTOCOL_VERSION}\n"
        f"feature level {_range(LEVEL_MIN, LEVEL_MAX)}\n"
        f"storage format {storage_format()}\n"
        f"build {BUILD}"
    )


def _range(lowest: int, highest: int) -> str:
    return str(highest) if lowest == highest else f"{lowest} to {highest}"
