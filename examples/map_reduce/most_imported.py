"""Prints the packages that most Python files of a folder import.

    python most_imported.py FOLDER

    imported_by (one for each file) --> add_up (one for 20 files) --> add_up

All of it is submitted at once, as one graph. The program only waits, and may be ended meanwhile.
"""

import sys
from collections import Counter
from pathlib import Path

from imports import add_up, app, imported_by

import taskq

# No task gets more counts than this, so its arguments stay small for any number of files.
FAN_IN = 20


def submit(folder: Path) -> taskq.Handle[Counter[str]]:
    # While the graph of a folder has not ended, a second submit joins it.
    graph = app.graph(unique=str(folder))
    files = sorted(folder.rglob("*.py"))
    parts = [graph.add(imported_by.spec(path)) for path in files]
    while len(parts) > FAN_IN:
        pieces = [parts[start : start + FAN_IN] for start in range(0, len(parts), FAN_IN)]
        parts = [graph.add(add_up.spec([one.value for one in piece])) for piece in pieces]
    return graph.submit(add_up.spec([one.value for one in parts]))


def main() -> int:
    folder = Path(sys.argv[1]).resolve()
    if not folder.is_dir():
        raise SystemExit(f"{folder} is not a folder.")
    handle = submit(folder)
    print(f"Graph {handle.id}", file=sys.stderr, flush=True)
    try:
        counts = handle.result()
    except taskq.TaskError as error:
        print(error.message.splitlines()[0], file=sys.stderr)
        return 1
    for name, count in sorted(counts.items(), key=lambda pair: (-pair[1], pair[0]))[:10]:
        print(f"{count:5} {name}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
