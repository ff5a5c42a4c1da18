"""Keeps the first screen of `taskq up` short if a person is watching it.

A node normally logs several lines as it starts, in a format that is meant for log files. On a
terminal, they would push the broker's addresses out of view.
"""

import contextlib
import os
import sys
from collections.abc import Iterator

from taskq.cli.terminal.output import print_text
from taskq.compiled import BUILD
from taskq.compiled.choice import COMMAND, PURE, wanted_build

# This variable makes a node log only warnings and errors. The node also omits its warnings about
# the build and about an empty data folder, which are normal at a first start.
QUIET_VARIABLE = "TASKQ_UP_QUIET"


def is_on_terminal() -> bool:
    """Returns whether both standard output and standard error go to a terminal."""
    return sys.stdout.isatty() and sys.stderr.isatty()


@contextlib.contextmanager
def quiet_nodes() -> Iterator[None]:
    """Makes the nodes that start within the block quiet. A restarted node logs as usual."""
    os.environ[QUIET_VARIABLE] = "1"
    try:
        yield
    finally:
        del os.environ[QUIET_VARIABLE]


def print_build() -> None:
    """Prints one line if the broker is not compiled, in place of the warning of a quiet node."""
    if BUILD.is_compiled:
        return
    if wanted_build() == PURE:
        print_text(f"The broker runs {BUILD}.")
    else:
        print_text(f"The broker runs pure Python. `{COMMAND}` makes it about twice as fast.")
