"""Runs a node of any release, whose stored state can be made to fall behind its log.

A node writes its state about once a second. After SIGUSR1 it no longer does, so the log holds all
later work alone, as it does for the last second before any crash. CLOCK_AHEAD_SECS makes the
node's wall clock wrong.
"""

import os
import signal
import time


def main():
    ahead_secs = float(os.environ.get("CLOCK_AHEAD_SECS", "0"))
    true_time = time.time
    time.time = lambda: true_time() + ahead_secs

    # These modules take the clock as they find it.
    from cluster import node

    try:
        from cluster.replication.state import state_writer
    except ImportError:  # version 0.1.0
        from cluster.replication import state_writer

    def stop_writing(*_):
        state_writer.WRITE_BEHIND_SECS = 86_400

    signal.signal(signal.SIGUSR1, stop_writing)
    node.main()


if __name__ == "__main__":
    main()
