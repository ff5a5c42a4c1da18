"""Rows about the gateway: REST, gRPC and the page.

callers      a client for each of the three, which says how it was answered
keys         no, wrong and revoked keys, and roles
tenants      queues, ids, limits and cursors of another tenant
bodies       oversized, deep and compressed messages
connections  slow and many connections
sites        requests of other web sites
"""
