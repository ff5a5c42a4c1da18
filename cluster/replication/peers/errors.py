"""The error of connections between nodes. Others inherit from it, so it cannot be compiled."""


class FrameError(Exception):
    """The peer sent something that no node sends: the connection is closed."""
