"""The two builds: which one a process gets, that they write the same bytes, and what they cost."""

import json
import os
import shutil
import subprocess
import sys
import sysconfig
import zipfile
from pathlib import Path

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]  # the first test may have to compile

ROOT = Path(__file__).parents[3]
EXTENSION = "taskq/compiled/extension"
WHICH = """
from taskq.compiled import BUILD
from taskq.machine.live import moves
print(BUILD, type(moves.start_ttl).__name__, sep="; ")
"""
# The digest of every write of every entry, in simulated clusters with faults.
WRITES = """
from chaos.sim.seed import run_seed
from cluster.replication.raft.digests import Digests
add = Digests.add
Digests.add = lambda self, *told: print(*told) or add(self, *told)
for load in ("tasks", "flow"):
    outcome = run_seed(1, nodes=3, load=load)
    assert not outcome.broken, outcome.broken
"""


def python(folder: Path, *words: str, code: int = 0, **variables: str) -> str:
    """What it prints; if it is to fail, its errors."""
    given = os.environ | {"TASKQ_BUILD": "", "PYTHONHASHSEED": "0"} | variables
    command = [sys.executable, *words]
    done = subprocess.run(command, cwd=folder, env=given, capture_output=True, text=True)
    assert done.returncode == code, done.stdout[-2000:] + done.stderr
    return (done.stderr if code else done.stdout).strip()


@pytest.fixture(scope="module")
def compiled(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A compiled copy of the sources. After `make setup` there is nothing left to compile."""
    if not (shutil.which("cc") and Path(sysconfig.get_path("include"), "Python.h").exists()):
        pytest.skip("no C compiler, or no headers of Python")
    folder = tmp_path_factory.mktemp("compiled")
    for name in ("taskq", "cluster", "chaos", "bench", "tests"):
        shutil.copytree(
            ROOT / name, folder / name, ignore=shutil.ignore_patterns("*.pyc.*", "reports")
        )
    for name in ("pyproject.toml", "constraints.txt", "hatch_build.py", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, folder)
    python(folder, "-m", "taskq.compiled")
    return folder


@pytest.fixture
def copy(compiled: Path, tmp_path: Path) -> Path:
    for name in ("taskq", "cluster"):
        shutil.copytree(compiled / name, tmp_path / name)
    return tmp_path


def test_the_variable_chooses(compiled: Path) -> None:
    assert python(compiled, "-c", WHICH) == "compiled; builtin_function_or_method"
    said = python(compiled, "-c", WHICH, TASKQ_BUILD="Pure")
    assert said == "pure Python (TASKQ_BUILD=pure); function"
    assert "must be pure, compiled" in python(compiled, "-c", WHICH, code=1, TASKQ_BUILD="c")


def test_an_edit_is_never_hidden_even_if_it_cannot_be_compiled(copy: Path) -> None:
    with (copy / "taskq/machine/rules/claim.py").open("a") as source:
        source.write("WRONG: int = 'for mypy'\n")
    python(copy, "-m", "taskq.compiled", code=1)
    why = "compiled before taskq/machine/rules/claim.py was changed"
    assert python(copy, "-c", WHICH) == f"pure Python ({why}); function"
    assert why in python(copy, "-c", WHICH, code=1, TASKQ_BUILD="compiled")


def test_an_extension_that_cannot_be_loaded_is_not_used(copy: Path) -> None:
    (library,) = (copy / EXTENSION).glob("*.so")
    library.write_bytes(b"no library")
    assert python(copy, "-c", WHICH).startswith("pure Python (compiled for another system")
    library.unlink()
    assert python(copy, "-c", WHICH) == "pure Python (not compiled for this Python); function"


def test_the_compiled_wheel_runs_compiled(compiled: Path, tmp_path: Path) -> None:
    build = ["-m", "hatchling", "build", "--target=wheel", f"--directory={tmp_path}"]
    python(compiled, *build, TASKQ_BUILD="compiled")
    (wheel,) = tmp_path.glob("*-cp3*.whl")
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(tmp_path)
    assert python(tmp_path, "-c", WHICH).startswith("compiled; ")


def test_both_builds_write_the_same_bytes(compiled: Path) -> None:
    without_msgspec = "import sys; sys.modules['msgspec'] = None"
    pure = python(compiled, "-c", without_msgspec + WRITES, TASKQ_BUILD="pure").splitlines()
    assert len(pure) > 500
    assert python(compiled, "-c", WRITES, TASKQ_BUILD="compiled").splitlines() == pure


def test_a_life_cycle_has_not_become_dearer(compiled: Path) -> None:
    """The bounds are at most a fifth above the counts of `python -m bench.instructions`."""
    pure = json.loads(python(compiled, "-m", "bench.instructions", TASKQ_BUILD="pure"))
    fast = json.loads(python(compiled, "-m", "bench.instructions", TASKQ_BUILD="compiled"))
    assert pure["batches"] < 4_600
    assert pure["wire"] < 820
    assert pure["single"] < 1.2 * pure["batches"], "small claims and single commands"
    assert fast["batches"] < 0.005 * pure["batches"], "a module for each task is not compiled"
