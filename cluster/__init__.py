"""The broker: storage, replication, the server for clients, and background duties.

Start reading at `node.py`, which builds a running node from these parts.
"""

import sys

if sys.version_info >= (3, 15):
    # A node imports everything at its start, whatever PYTHON_LAZY_IMPORTS says. A later import
    # would stall it, and could find the files of another version.
    sys.set_lazy_imports("normal")
