"""Entry points of the child processes of `taskq up` and `taskq demo`.

`processes/process.py` calls them in a new interpreter.
"""

import os
import runpy
import shutil
import signal
import sys
from collections.abc import Sequence

from taskq.cli import node_package
from taskq.cli.local.processes import signal_pipe
from taskq.client.runtime.parent import end_with_parent


def broker(parent_pid: int, arguments: Sequence[str], scratch: str) -> None:
    """Runs a node that stops when its parent process exits.

    `scratch` is the parent's temporary folder, or an empty string. If the parent was killed, the
    node removes that folder.
    """
    end_with_parent(parent_pid, signal.SIGTERM)
    sys.argv = ["tq-broker", *arguments]
    try:
        node_package.main()
    finally:
        # A process gets a new parent id when its parent dies.
        if scratch and os.getppid() != parent_pid:
            shutil.rmtree(scratch, ignore_errors=True)


def worker(parent_pid: int, arguments: Sequence[str], _scratch: str) -> None:
    """Runs `taskq worker` or Django's `manage.py`, depending on the first argument.

    After SIGTERM, the worker waits for its running tasks. A subsequent SIGINT ends that wait.
    """
    end_with_parent(parent_pid, signal.SIGTERM)
    if signal_pipe.IS_NEEDED:
        signal_pipe.listen()
    from taskq.cli import last_words
    from taskq.cli.main import run
    from taskq.worker import supervision
    from taskq.worker.executors.runtime import signals

    signals.is_supervised = True
    # The parent may have started this worker only to test that the app can start. In such a
    # "rehearsal", this call gives the app free ports instead of busy ones. Otherwise it is a no-op.
    supervision.begin_rehearsal()
    if arguments[0] == "worker":
        last_words.owns_process = True
        code = run(arguments)
        last_words.exit_if_stuck(code)
        sys.exit(code)
    script = os.path.abspath(arguments[0])
    sys.argv = list(arguments)
    sys.path.insert(0, os.path.dirname(script))
    with supervision.reporting_failure():
        runpy.run_path(script, run_name="__main__")
