"""The command line: thin over the client, the worker and (if installed) the node."""

from taskq.primitives.interrupts import keep_interrupts

keep_interrupts()  # commands go on importing: their libraries, a node, the user's app
