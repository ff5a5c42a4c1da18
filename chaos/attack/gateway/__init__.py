"""Attacks on the gateway, which serves REST, gRPC and the web UI.

- `callers` has a client for each of the three interfaces.
- `keys` uses missing, wrong and revoked keys, and insufficient roles.
- `tenants` uses the queues, ids, limits and cursors of another tenant.
- `bodies` sends oversized, deeply nested and compressed messages.
- `connections` opens slow connections, and too many connections.
- `sites` sends cross-site requests.
"""
