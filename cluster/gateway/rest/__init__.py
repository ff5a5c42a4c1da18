"""The gateway's REST API, which exposes the commands in `taskq.registry` as HTTP resources."""
