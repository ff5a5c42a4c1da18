"""Defines the base class for errors on connections between nodes.

It has its own module because it must not be compiled with mypyc: uncompiled classes inherit from
it.
"""


class FrameError(Exception):
    """Raised if a peer violates the protocol or is refused. The connection is then closed."""
