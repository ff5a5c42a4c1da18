"""The `taskq` command line: a thin layer over the client, the worker and the server."""

from taskq.primitives.interrupts import keep_interrupts

# Commands import libraries and the user's app on demand. Python can swallow a KeyboardInterrupt
# during an import, so install a hook that raises it again.
keep_interrupts()
