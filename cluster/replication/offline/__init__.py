"""Operations that an operator runs on a data folder while its node is stopped.

- `restoring` creates a data folder from a backup.
- `existing` asks the other nodes whether a cluster already exists, before a restore.
- `looking` reports how much data a node has, which helps to choose a node to recover from.
- `recovering` makes one surviving node the only member of a new cluster.
- `repairing` repairs a damaged folder. `mending` gives it a state that runs after a loss.
- `state_check` checks that a state is complete.
- `alone` builds the identity and the log entries that a restore and a recovery both need.
- `at_most_once` keeps both from repeating the tasks that have this option.
"""
