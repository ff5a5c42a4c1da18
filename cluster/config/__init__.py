"""Defines, loads and validates a node's configuration.

`cluster/node.py` and the command line call `load_config`. It returns an immutable `Config`, which
is passed to other code as an argument. The `Config` also records where each value was set.
"""

from typing import TYPE_CHECKING

from taskq.loading import attribute_finder

if TYPE_CHECKING:
    from cluster.config.groups import ApiKey
    from cluster.config.load import load_config
    from cluster.config.mistakes import ConfigError, Mistake
    from cluster.config.model import Config
    from cluster.config.raft import Peer
else:
    # The gateway needs only a few groups of settings.
    __getattr__ = attribute_finder(
        __name__,
        ApiKey="cluster.config.groups",
        Config="cluster.config.model",
        ConfigError="cluster.config.mistakes",
        Mistake="cluster.config.mistakes",
        Peer="cluster.config.raft",
        load_config="cluster.config.load",
    )

__all__ = ["ApiKey", "Config", "ConfigError", "Mistake", "Peer", "load_config"]
