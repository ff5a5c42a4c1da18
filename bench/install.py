"""Measures the duration of `make run` and of each installation method.

Each method starts with a fresh clone of the last commit, a new environment and empty caches. The
methods that use uv need it on PATH. Those whose names end with "compile" take minutes. Run it with
`python -m bench.install`.
"""

import argparse
import json
import os
import resource
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[1]
_VENV = '"$PYTHON_USED" -m venv env && env/bin/pip install'
_UV = 'uv venv --python "$PYTHON_USED" env && uv pip install --python env'
_SOURCES = {
    "clone": '"./clone[broker]"',
    "wheel": '"$(ls dist/*.whl)[broker]"',
    "git": '"taskq-cluster[broker] @ git+file://localhost$PWD/clone"',
}


class Way(NamedTuple):
    """Lines for the shell. Only `timed` is measured."""

    timed: str
    before: str = "true"


WAYS = {
    "make-run": Way("make -C clone run ONCE=1"),
    "pip-client": Way(f"{_VENV} ./clone"),
    **{f"pip-{name}": Way(f"{_VENV} {source}") for name, source in _SOURCES.items()},
    "uv-client": Way(f"{_UV} ./clone"),
    **{f"uv-{name}": Way(f"{_UV} {source}") for name, source in _SOURCES.items()},
    "pip-compile": Way("env/bin/taskq compile", f"{_VENV} {_SOURCES['clone']}"),
    "uv-compile": Way("env/bin/taskq compile", f"{_UV} {_SOURCES['clone']}"),
    "make-setup": Way("make -C clone setup"),
}


class Times(NamedTuple):
    """`build`: what `taskq --version` says afterwards."""

    wall_secs: float
    processor_secs: float
    build: str


def measure(way: Way, folder: Path) -> Times:
    """Goes one way in an empty folder."""
    ours = ("TASKQ_", "MAKE", "MFLAGS", "VIRTUAL_ENV")
    variables = {name: text for name, text in os.environ.items() if not name.startswith(ours)}
    variables |= {"PYTHON_USED": os.path.realpath(sys.executable), "SOURCE": str(ROOT)}
    variables |= {"PIP_CACHE_DIR": str(folder / "pip"), "UV_CACHE_DIR": str(folder / "uv")}

    def shell(line: str) -> str:
        done = subprocess.run(
            ["sh", "-c", line],
            cwd=folder,
            env=variables,
            capture_output=True,
            text=True,
            check=False,
        )
        if done.returncode != 0:
            sys.exit(f"{line}\n{done.stdout[-2000:]}{done.stderr[-2000:]}")
        return done.stdout

    shell('git clone --quiet "$SOURCE" clone')
    shell(f'cd clone && "{sys.executable}" -m hatchling build --target wheel --directory ../dist')
    shell(way.before)
    began, spent = time.monotonic(), _processor_secs()
    shell(way.timed)
    wall, processor = time.monotonic() - began, _processor_secs() - spent
    scripts = "env/bin" if (folder / "env").exists() else "clone/.venv/bin"
    build = shell(f"{scripts}/taskq --version").splitlines()[-1].removeprefix("build ")
    return Times(round(wall, 1), round(processor, 1), build)


def _processor_secs() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.install", description=__doc__)
    parser.add_argument("ways", nargs="*", help=f"default: all of {', '.join(WAYS)}")
    names = parser.parse_args().ways or list(WAYS)
    if unknown := set(names) - set(WAYS):
        parser.error(f"no such way: {', '.join(sorted(unknown))}")
    measured = {}
    print(f"{'way':12} {'wall s':>7} {'processor s':>12}  build")
    for name in names:
        if name.startswith("uv") and shutil.which("uv") is None:
            print(f"{name:12} SKIPPED, uv is not on PATH")
            continue
        with tempfile.TemporaryDirectory(prefix="taskq-install-") as folder:
            times = measure(WAYS[name], Path(folder))
        measured[name] = times._asdict()
        print(f"{name:12} {times.wall_secs:7} {times.processor_secs:12}  {times.build}", flush=True)
    print(json.dumps(measured))


if __name__ == "__main__":
    main()
