"""Replicates the broker's state between the nodes of a cluster with Raft.

The package builds on PySyncObj, but has its own log storage, networking and scheduling. The rest of
the node uses it through the class `Replica` in `replica.py`.

    core          The objects that work on the open data folder (`core.py`).
    round         One batch of the driver's work (`driver.py`).
    proposal      A command that waits to enter the log (`rounds/proposals.py`).
    flag          A numbered marker that restricts the vote of a node whose log is new or incomplete
                  (`raft/raft.py`).
    uncertain     An uncertain node may have lost only the end of its log.
    note          The status message that nodes send each other (`links/note.py`).
    incarnation   The random id of a node's process (`peers/copies.py`).
"""

import _socket
import socket

from cluster.lean_imports import hidden

# PySyncObj loads `cryptography`, which takes 6 MiB, for its own transport. A node uses another one.
with hidden("cryptography"):
    import pysyncobj  # noqa: F401  # imported now, so that its side effect can be undone below

# PySyncObj 0.3.17 replaces `socket.inet_ntop` of the whole process by a function that only works on
# Windows (`win_inet_pton.py`, whose last line lost its indentation).
# Restore the original function.
socket.inet_ntop = _socket.inet_ntop
