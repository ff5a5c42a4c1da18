"""Builds the `pip install` command that an error suggests when optional packages are missing.

If taskq was installed from a path or a URL, the command uses the same source. Installers record the
source in the file `direct_url.json` (PEP 610). The command never asks for taskq by its name alone,
because a package index could answer with someone else's package.
"""

import json
import shlex
import sys
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

DISTRIBUTION = "taskq-cluster"


def install_command(extra: str) -> str:
    """Returns the command that installs the optional dependencies `extra`, such as "broker"."""
    from importlib import metadata  # Large, and needed only for an error.

    try:
        record = metadata.distribution(DISTRIBUTION).read_text("direct_url.json")
    except metadata.PackageNotFoundError:
        record = None
    return command_from(json.loads(record), extra) if record else _generic_command(extra)


def command_from(record: dict[str, Any], extra: str) -> str:
    """Returns the install command for the source in `record`, the content of `direct_url.json`."""
    from urllib.request import url2pathname  # Large, and needed only for an error.

    url = record["url"]
    if "vcs_info" in record:
        vcs = record["vcs_info"]
        # pip 23 rejects a file URL without a host.
        url = url.replace("file:///", "file://localhost/")
        return _command(f"{DISTRIBUTION}[{extra}] @ {vcs['vcs']}+{url}@{vcs['commit_id']}")
    if not url.startswith("file:"):
        return _command(f"{DISTRIBUTION}[{extra}] @ {url}")
    path = Path(url2pathname(urlsplit(url).path))
    if not path.exists():
        return _generic_command(extra)
    editable = "--editable " if record.get("dir_info", {}).get("editable") else ""
    return _command(f"{path}[{extra}]", editable)


def _generic_command(extra: str) -> str:
    """Returns the advice for an installation whose source is unknown or no longer exists."""
    return f"{_command(f'PATH[{extra}]')}, where PATH is a clone of taskq or its wheel"


def _command(requirement: str, options: str = "") -> str:
    # cmd.exe would pass single quotes on to pip.
    quoted = f'"{requirement}"' if sys.platform == "win32" else shlex.quote(requirement)
    return f"pip install {options}{quoted}"
