"""Reads and writes `skip.json`, which lists log entries that an operator told the node to skip.

Skipping is the last resort if applying an entry crashes every node, and no version of taskq fixes
the crash (rule A14 in `cluster/DESIGN.md`). An entry is identified by both its index and its
checksum, so that the wrong entry is never skipped. `offline/skipping.py` adds entries to the file.
"""

import json
from collections.abc import Mapping
from pathlib import Path

from cluster.storage.errors import DataDamaged, NewerFormat, StorageFailed
from cluster.storage.folder.files import write_whole

SKIPS_FORMAT = 1
SKIPS_NAME = "skip.json"


def read_skips(path: Path) -> dict[int, int]:
    """Returns the entries to skip for the data folder at `path`, as {index: checksum}.

    Raises DataDamaged, NewerFormat or StorageFailed.
    """
    file = path / SKIPS_NAME
    try:
        body = json.loads(file.read_bytes())
        version = body["format"]
        if isinstance(version, int) and version > SKIPS_FORMAT:
            raise NewerFormat(file, version, SKIPS_FORMAT)
        return {int(index): int(checksum) for index, checksum in body["skips"].items()}
    except FileNotFoundError:
        return {}
    except OSError as error:
        raise StorageFailed(f"reading {file} failed: {error}") from error
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise DataDamaged(file, f"the list of entries to skip is unreadable ({error})") from error


def write_skips(path: Path, skips: Mapping[int, int]) -> None:
    """Replaces the file, durably. Raises OSError."""
    body: dict[str, object] = {
        "format": SKIPS_FORMAT,
        "skips": {str(index): checksum for index, checksum in sorted(skips.items())},
    }
    write_whole(path / SKIPS_NAME, json.dumps(body, indent=2).encode() + b"\n")
