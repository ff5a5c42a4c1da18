"""The gateway: REST and what else speaks HTTP, in a process of its own beside each node.

    node process                                gateway process
    process.py  --starts, watches, ends-->      server.py
    sessions    <--connections (channel.py)--   broker.py  <--  rest/ ...  <--  http/  <--  clients

`docs/internals/gateway.md` says how to add an interface.
"""
