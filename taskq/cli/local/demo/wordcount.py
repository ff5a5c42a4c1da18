"""Counts the lines, words and bytes of files, as the workload of `taskq demo`.

The demo runs `count_file` as a task for each file, and checks the sum against `count_directly`.
"""

import sysconfig
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

# Installed packages and cached bytecode are not part of the standard library's source.
_EXCLUDED_FOLDERS = {"site-packages", "dist-packages", "__pycache__"}


class Totals(NamedTuple):
    """The summed counts of several files."""

    files: int = 0
    lines: int = 0
    words: int = 0
    bytes: int = 0

    def plus(self, counts: dict[str, int]) -> Totals:
        """Returns new totals that include the `counts` of one more file."""
        return Totals(
            self.files + 1,
            self.lines + counts["lines"],
            self.words + counts["words"],
            self.bytes + counts["bytes"],
        )


def count_file(path: str) -> dict[str, int]:
    """Counts the lines, words and bytes of one file."""
    content = Path(path).read_bytes()
    line_count = content.count(b"\n")
    if content and not content.endswith(b"\n"):
        line_count += 1
    return {
        "lines": line_count,
        "words": len(content.split()),
        "bytes": len(content),
    }


def count_directly(paths: Iterable[str]) -> Totals:
    """Counts all files in this process, line by line, as an independent check of the tasks."""
    files = 0
    lines = 0
    words = 0
    size = 0
    for path in paths:
        files += 1
        with open(path, "rb") as file:
            for line in file:
                lines += 1
                words += len(line.split())
                size += len(line)
    return Totals(files, lines, words, size)


def standard_library() -> list[str]:
    """Returns the sorted paths of the Python files in this interpreter's standard library."""
    root = Path(sysconfig.get_path("stdlib"))
    return sorted(
        str(path)
        for path in root.rglob("*.py")
        if not _EXCLUDED_FOLDERS.intersection(path.relative_to(root).parts) and path.is_file()
    )
