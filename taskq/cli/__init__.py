"""The `taskq` command line: a thin layer over the client, the worker and the server."""

from taskq.primitives.interrupts import keep_interrupts

# Commands import libraries and the user's app on demand. A Ctrl-C during one of these imports
# must not be lost.
keep_interrupts()
