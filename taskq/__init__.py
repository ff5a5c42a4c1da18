"""taskq: a Raft-replicated, durable task queue. This package exports the public interface.

    import taskq

    app = taskq.App()

    @app.task
    def add(a, b):
        return a + b

    add.submit(1, 2).result(timeout=30)     # `taskq worker module:app` runs it

Delivery is at least once: a function may run twice; one completion is accepted.
"""

# ruff: noqa: E402
from taskq.primitives.interrupts import keep_interrupts as _keep_interrupts

_restore_hook = _keep_interrupts()  # for the imports below

import sys as _sys
from typing import TYPE_CHECKING

from taskq import compiled as compiled  # first: it decides which build later imports find
from taskq import loading as _loading

if TYPE_CHECKING:
    from taskq import messages as messages
    from taskq.public.core import *  # noqa: F403
    from taskq.public.deferred import *  # noqa: F403
else:  # with `__getattr__`, type checkers would allow every name
    __getattr__ = _loading.find_attribute
    __dir__ = _loading.list_attributes

# Pickles look for `chain` and `group` in the module that had them in 0.3.0.
_sys.modules["taskq.workflows.graphs"] = _sys.modules[__name__]
_sys.modules["taskq.workflows.graphs.building"] = _sys.modules[__name__]

# The core is not left to its first use. That could be in a running event loop, after a web server
# has forked, or in a test that has replaced `datetime`.
if not _loading.is_help_command():
    _loading.load_core()

_restore_hook()
