"""Locates the executables of the other brokers, and explains how to install missing ones."""

import re
import subprocess
from collections.abc import Iterable
from pathlib import Path

import click

FOLDER = Path("/var/tmp/taskq-peers")
# The workers of other task queues, for `bench.workers`.
ENVIRONMENT = FOLDER / "venv"
# Below that folder.
REDIS = "bin/redis-server"
NATS = "bin/nats-server"
# Not the wrapper in bin/, which changes to a folder of the installation.
RABBITMQ = "lib/rabbitmq/sbin/rabbitmq-server"


def check(folder: Path, programs: Iterable[str]) -> None:
    """Raises ClickException, with the commands that install them, if programs are missing."""
    if missing := [Path(name).name for name in programs if not (folder / name).exists()]:
        raise click.ClickException(
            f"{folder} lacks {', '.join(missing)}. Use --no-peers, or install the peers:\n"
            f"  micromamba create -p {folder} -c conda-forge 'rabbitmq-server>=4' redis-server\n"
            "and copy nats-server 2.15 or newer, from nats.io or from Debian unstable,"
            f" into {folder}/bin"
        )


def version_of(*command: str) -> str:
    """The version that a program prints."""
    text = subprocess.check_output([*command, "--version"], text=True)
    return str(re.findall(r"\d+\.\d+\.\d+", text)[0])
