"""The file `skip.json`: entries that this node skips, because an operator ordered it (A14).

This is the last resort if an entry stops every node and no version can apply it. Each entry is
named by index and checksum, so that no other entry is ever skipped. `skipping.py` adds entries.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from cluster.storage.errors import DataDamaged, NewerFormat
from cluster.storage.folder.files import write_whole

SKIPS_FORMAT = 1
SKIPS_NAME = "skip.json"


def read_skips(path: Path) -> dict[int, int]:
    """Index -> checksum of the entries that the node with this folder skips. Raises DataDamaged and
    NewerFormat."""
    file = path / SKIPS_NAME
    try:
        body = json.loads(file.read_bytes())
        version = body["format"]
        if isinstance(version, int) and version > SKIPS_FORMAT:
            raise NewerFormat(file, version, SKIPS_FORMAT)
        return {int(index): int(checksum) for index, checksum in body["skips"].items()}
    except FileNotFoundError:
        return {}
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise DataDamaged(file, f"the list of entries to skip is unreadable ({error})") from error


def write_skips(path: Path, skips: Mapping[int, int]) -> None:
    """Replaces the file, durably. Raises OSError."""
    body: dict[str, Any] = {
        "format": SKIPS_FORMAT,
        "skips": {str(index): checksum for index, checksum in sorted(skips.items())},
    }
    write_whole(path / SKIPS_NAME, json.dumps(body, indent=2).encode() + b"\n")
