"""The command that adds missing packages to this installation.

If taskq was installed from a path or a URL, the command names that source. Installers record it
beside the package (`direct_url.json`, PEP 610). An installation by name has no such record.
"""

from __future__ import annotations

import json
from importlib import metadata
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from urllib.request import url2pathname

from taskq.cli.version import DISTRIBUTION

# If taskq is not installed, or its source is gone.
_ANY = "pip install 'PATH[{extra}]', where PATH is a clone of taskq or its wheel"


def install_command(extra: str) -> str:
    """For an error message: how to install taskq with `extra`."""
    try:
        installed = metadata.distribution(DISTRIBUTION)
    except metadata.PackageNotFoundError:
        return _ANY.format(extra=extra)
    if record := installed.read_text("direct_url.json"):
        return command_from(json.loads(record), extra)
    # pip keeps the version that is installed, so it need not find that again.
    return f"pip install '{DISTRIBUTION}[{extra}]=={installed.version}'"


def command_from(record: dict[str, Any], extra: str) -> str:
    """The same, from the record of an installation."""
    url = record["url"]
    if "vcs_info" in record:
        vcs = record["vcs_info"]
        # Without a host pip 23 refuses it.
        url = url.replace("file:///", "file://localhost/")
        return f"pip install '{DISTRIBUTION}[{extra}] @ {vcs['vcs']}+{url}@{vcs['commit_id']}'"
    if not url.startswith("file:"):
        return f"pip install '{DISTRIBUTION}[{extra}] @ {url}'"
    path = Path(url2pathname(urlsplit(url).path))
    if not path.exists():
        return _ANY.format(extra=extra)
    editable = "--editable " if record.get("dir_info", {}).get("editable") else ""
    return f"pip install {editable}'{path}[{extra}]'"
