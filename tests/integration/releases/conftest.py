"""Runs the programs of released versions.

The present client refuses the nodes of older releases. So a test makes their data with their own
client, stops their processes, and then opens the data folder with the present code.
"""

import functools
import subprocess
import sys

import pytest

from chaos.live.released import RELEASES, NoHistory
from chaos.live.upgrade import environment
from tests.nodes import clean_environment


@pytest.fixture(scope="session")
def variables_of(tmp_path_factory):
    """A function that returns the environment variables of a process that runs a release."""

    @functools.cache
    def unpack(version):
        try:
            return environment(RELEASES[version].unpack(tmp_path_factory.mktemp("release")))
        except NoHistory as error:
            pytest.skip(str(error))

    return unpack


def output_of(source, variables, url, folder=None):
    """Runs Python code as a client of `url`, and returns what it has printed.

    The code can import the modules in `folder`.
    """
    command = [sys.executable, "-c", f"import sys; sys.path.append('.')\n{source}"]
    variables = clean_environment({**variables, "TASKQ_URL": url})
    return subprocess.check_output(command, cwd=folder, env=variables, text=True, timeout=50)
