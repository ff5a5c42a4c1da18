"""Builds container images as `make image` does, and copies them to the Kubernetes machines.

No image registry is involved.
"""

import re
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from chaos.kubernetes import lab
from chaos.live.upgrade import PREVIOUS

BUILD_SECS = 1800.0
ENGINE_SCRIPT = lab.ROOT / "chaos/docker-engine.sh"
# Finds the version of Python in the base image of a Dockerfile.
BASE_PYTHON = re.compile(r"ARG BASE_IMAGE=python:([\d.]+)")
CTR = ("ctr", "--namespace", "k8s.io", "images")


def build() -> str:
    """Builds this tree's image, and returns a name that depends on its content. If Docker has
    built the same sources before, this takes a second. Raises Failed."""
    _build(lab.ROOT, "taskq")
    digest = lab.call("docker", "image", "inspect", "--format", "{{.Id}}", "taskq")
    name = f"taskq:{digest.removeprefix('sha256:')[:12]}"
    lab.call("docker", "tag", "taskq", name)
    return name


def build_previous() -> str:
    """Builds the previous release as pure Python, and returns the image's name. Raises Failed."""
    name = f"taskq:{PREVIOUS.version}"
    with tempfile.TemporaryDirectory(prefix="taskq-previous-") as folder:
        tree = Path(folder)
        unpack_previous(tree)
        (python_version,) = BASE_PYTHON.findall((tree / "Dockerfile").read_text("utf-8"))
        lab.call(ENGINE_SCRIPT, "python", python_version, timeout_secs=BUILD_SECS)
        _build(tree, name, "--build-arg", "TASKQ_BUILD=pure")
    return name


def unpack_previous(folder: Path, *paths: str) -> None:
    """Writes the previous release's tree, or parts of it, into `folder`. Raises Failed."""
    with tempfile.NamedTemporaryFile(suffix=".tar") as archive:
        lab.call("git", "archive", "--output", archive.name, PREVIOUS.commit, *paths)
        lab.call("tar", "--extract", "--file", archive.name, "--directory", folder)


def load(name: str) -> None:
    """Copies an image from Docker to the machines that do not have it. Raises Failed."""
    missing = [
        machine
        for machine in lab.machines()
        if not {name, f"docker.io/library/{name}"}
        & set(lab.run(*CTR, "list", "--quiet", box=machine).split())
    ]
    if missing:
        with tempfile.NamedTemporaryFile(suffix=".tar") as archive:
            lab.call("sh", "-c", 'docker save "$1" >"$2"', "-", name, archive.name)
            for machine in missing:
                lab.run(*CTR, "import", archive.name, box=machine)


@contextmanager
def engine() -> Iterator[None]:
    """Starts a Docker engine and stops it afterwards, unless one is running. Raises Failed."""
    asked = subprocess.run(["sh", "-c", "docker info"], capture_output=True, check=False)
    try:
        lab.call(ENGINE_SCRIPT, timeout_secs=BUILD_SECS)
        yield
    finally:
        if asked.returncode:
            lab.call(ENGINE_SCRIPT, "stop")


def _build(tree: Path, name: str, *options: str) -> None:
    lab.call(tree / ".ci/image", name, *options, timeout_secs=BUILD_SECS)
