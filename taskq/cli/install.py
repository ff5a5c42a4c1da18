"""Builds the `pip install` command that an error suggests when optional packages are missing.

If taskq was installed from a path or a URL, the command uses the same source. Installers record the
source in the file `direct_url.json` (PEP 610). An installation from a package index has no such
file.
"""

from __future__ import annotations

import json
from importlib import metadata
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from urllib.request import url2pathname

from taskq.cli.version import DISTRIBUTION

# The fallback if taskq is not installed, or if the path it was installed from no longer exists.
_GENERIC_COMMAND = "pip install 'PATH[{extra}]', where PATH is a clone of taskq or its wheel"


def install_command(extra: str) -> str:
    """Returns the command that installs the optional dependencies `extra`, such as "broker"."""
    try:
        installed = metadata.distribution(DISTRIBUTION)
    except metadata.PackageNotFoundError:
        return _GENERIC_COMMAND.format(extra=extra)
    record = installed.read_text("direct_url.json")
    if record:
        return command_from(json.loads(record), extra)
    # The installed version satisfies this requirement, so pip downloads only the dependencies.
    return f"pip install '{DISTRIBUTION}[{extra}]=={installed.version}'"


def command_from(record: dict[str, Any], extra: str) -> str:
    """Returns the install command for the source in `record`, the content of `direct_url.json`."""
    url = record["url"]
    if "vcs_info" in record:
        vcs = record["vcs_info"]
        # pip 23 rejects a file URL without a host.
        url = url.replace("file:///", "file://localhost/")
        return f"pip install '{DISTRIBUTION}[{extra}] @ {vcs['vcs']}+{url}@{vcs['commit_id']}'"
    if not url.startswith("file:"):
        return f"pip install '{DISTRIBUTION}[{extra}] @ {url}'"
    path = Path(url2pathname(urlsplit(url).path))
    if not path.exists():
        return _GENERIC_COMMAND.format(extra=extra)
    editable = "--editable " if record.get("dir_info", {}).get("editable") else ""
    return f"pip install {editable}'{path}[{extra}]'"
