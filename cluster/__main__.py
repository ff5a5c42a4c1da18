"""`python -m cluster` and `tq-broker`: handles signals first, then imports the rest."""

from __future__ import annotations

import gc
import sys

from cluster.early_signals import answer_early_signals


def main() -> None:
    """Runs one broker node; see `cluster/node.py`."""
    answer_early_signals()
    gc.disable()  # imports make many objects and little garbage
    try:
        from cluster import node
    except ImportError as error:
        from taskq.cli.install import install_command

        sys.exit(f"tq-broker: {error}; install the broker: {install_command('broker')}")
    from taskq.cli.last_words import drop_unwritten

    gc.freeze()
    gc.enable()
    try:
        node.main()
    finally:
        drop_unwritten()


if __name__ == "__main__":
    main()
