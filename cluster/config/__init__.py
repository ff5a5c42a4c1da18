"""Defines, loads and validates a node's configuration.

`cluster/node.py` and the command line call `load_config`. It returns an immutable `Config`, which
is passed to other code as an argument. The `Config` also records where each value was set.
"""

from cluster.config.effective import Setting, effective
from cluster.config.groups import ApiKey
from cluster.config.load import load_config
from cluster.config.mistakes import ConfigError, Mistake
from cluster.config.model import Config
from cluster.config.raft import Peer

__all__ = [
    "ApiKey",
    "Config",
    "ConfigError",
    "Mistake",
    "Peer",
    "Setting",
    "effective",
    "load_config",
]
