"""`python -m deploy.release`: the command behind `make release`."""

import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import click

from deploy.release.checksums import SUMS, deliver
from deploy.release.parts import Parts
from deploy.release.programs import (
    ReleaseFailed,
    lack_of_compiler,
    lack_of_docker,
    lack_of_helm,
    lack_of_leveldb,
    run,
)
from deploy.release.versions import problems_of, version_of

ROOT = Path(__file__).parents[2]
# In the order in which they are made, the quick ones first.
PARTS: dict[str, Callable[[Parts], Iterator[Path]]] = {
    "sdist": Parts.sdist,
    "chart": Parts.chart,
    "pure": Parts.pure,
    "plyvel": Parts.plyvel,
    "compiled": Parts.compiled,
    "image": Parts.image,
}


def _missing_programs(names: list[str]) -> Iterator[str]:
    checks: dict[str, Callable[[], str]] = {
        "chart": lack_of_helm,
        "plyvel": lambda: lack_of_leveldb(ROOT),
        "compiled": lambda: lack_of_compiler(ROOT),
        "image": lack_of_docker,
    }
    lacks = {name: why for name in names if name in checks and (why := checks[name]())}
    for name, why in lacks.items():
        yield f"{name}: {why}"
    if lacks:
        others = " ".join(name for name in names if name not in lacks)
        yield f'To build only the other parts: make release PARTS="{others}"'


def _uncommitted() -> Iterator[str]:
    if (ROOT / ".git").exists() and run("git", "status", "--porcelain", folder=ROOT):
        yield "The work tree has changes. Commit them, or use ARGS=--dirty for a trial"


@click.command()
@click.argument("wanted", nargs=-1, type=click.Choice(list(PARTS)))
@click.option(
    "--out",
    type=click.Path(file_okay=False, path_type=Path),
    default=ROOT / "dist",
    help="The folder for the files. Default: dist.",
)
@click.option("--dirty", is_flag=True, help="Allow changes that are not committed.")
def main(wanted: tuple[str, ...], out: Path, dirty: bool) -> None:
    """Build and check the files of a release, or only those named. Nothing is published.

    The sdist is always built, because the others are made from it. If anything fails, the folder
    stays as it was, and the exit code is 1.
    """
    names = [name for name in PARTS if not wanted or name in ("sdist", *wanted)]
    problems = [*problems_of(ROOT), *(() if dirty else _uncommitted()), *_missing_programs(names)]
    if problems:
        raise ReleaseFailed("\n    ".join(["nothing was built:", *problems]))
    began = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="taskq-release-") as work:
        parts, files = Parts(ROOT, version_of(ROOT), Path(work)), []
        for name in names:
            for file in PARTS[name](parts):
                click.echo(f"{name:<9}{file.name} ({file.stat().st_size / 1e6:.2f} MB)")
                files.append(file)
        deliver(files, out)
    took = time.monotonic() - began
    click.echo(f"The files and {SUMS} are in {out}, after {took:.0f} s. Nothing was published.")


if __name__ == "__main__":
    main()
