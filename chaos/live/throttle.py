"""Limits the processor time of a node, as the CPU limit of a container does."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from chaos.live.node import LiveNode

PERIOD_SECS = 0.1


@contextmanager
def throttled(node: LiveNode, share: float) -> Iterator[None]:
    """Lets the node run for only this share of each period, until the block ends."""
    is_over = threading.Event()

    def pause_and_resume() -> None:
        while not is_over.is_set() and node.running:
            node.pause()
            is_over.wait(PERIOD_SECS * (1 - share))
            node.resume()
            is_over.wait(PERIOD_SECS * share)

    thread = threading.Thread(target=pause_and_resume)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()
