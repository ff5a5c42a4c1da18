"""Runs the benchmarks that have no results for the current code. Used by `make bench-all`."""

import os
import subprocess
import sys
import time

import click

from bench.peers import installed
from bench.report import record
from bench.report.parts import PARTS, Part
from chaos import stamp
from taskq.compiled import BUILD


@click.command()
@click.argument(
    "names", nargs=-1, type=click.Choice([part.name for part in PARTS]), metavar="[PART]..."
)
@click.option("--again", is_flag=True, help="Also run parts that are done.")
@click.option("--list", "is_listing", is_flag=True, help="Show the parts, and run none.")
@click.option("--page", "is_page_only", is_flag=True, help="Only write RESULTS.md and its plot.")
def main(*, names: tuple[str, ...], again: bool, is_listing: bool, is_page_only: bool) -> None:
    """Run the named benchmarks, or all, one after the other.

    Each part saves its results when it ends, and counts as done until taskq/ or cluster/ changes.
    The same command therefore resumes after an interruption. The exit code is 1 if a part saved no
    result. Missing a goal does not count as a failure.
    """
    if is_page_only:
        record.write_page()
        return
    chosen = [part for part in PARTS if not names or part.name in names]
    due = [part for part in chosen if again or not _is_done(part)]
    for part in chosen:
        state = f"{part.minutes:g} min" if part in due else "done"
        print(f"{part.name:18} {state:>8}  python -m {part.command}")
    print(f"{len(due)} to run, about {sum(part.minutes for part in due):.0f} minutes", flush=True)
    if is_listing:
        return
    if not BUILD.is_compiled:
        raise click.ClickException("the nodes would run as pure Python. Run `make compile` first")
    failed = []
    for part in due:
        if not _run(part):
            failed.append(part.name)
    if failed:
        raise click.ClickException(f"no result of {', '.join(failed)}; the errors are above")


def _is_done(part: Part) -> bool:
    """Returns whether the part has results for the current code."""
    rows = part.rows(record.results(), stamp.version())
    return bool(rows) and all(map(record.is_of_present_code, rows))


def _run(part: Part) -> bool:
    """Runs a part, and returns whether it has saved a result.

    The part's exit code cannot show this, because it is also 1 for a missed goal.
    """
    print(f"\n== {part.name}", flush=True)
    before = record.results().get(part.file)
    began = time.monotonic()
    # Some parts need the redis-server that is installed in this folder.
    path = os.pathsep.join([os.environ["PATH"], str(installed.FOLDER / "bin")])
    command = [sys.executable, "-m", *part.command.split()]
    subprocess.run(command, cwd=record.ROOT, env={**os.environ, "PATH": path}, check=False)
    print(f"== {part.name} took {(time.monotonic() - began) / 60:.1f} minutes", flush=True)
    return record.results().get(part.file) != before


if __name__ == "__main__":
    main()
