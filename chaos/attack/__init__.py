"""Security tests that attack every port of a test cluster, while a normal client keeps working.

`python -m chaos.attack` runs the tests. Each attack is one *row* of the table in SECURITY.md.

- `scene` sets up the cluster, with its keys and certificates.
- `stranger` is an attacker's connection.
- `rows` lists the attacks, which are in `keys`, `queues`, `peers`, `listeners`, `noise` and
  `crowds`.
- `gateway/` has the attacks on REST, gRPC and the web UI.
- `run` runs and measures the attacks, and `page` renders the table.
"""
