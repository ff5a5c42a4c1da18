"""The gateway: REST, gRPC, the web page and webhooks, in a process of its own beside each node.

    node process                            gateway process
    process.py  --starts, watches, ends-->  server.py
    sessions    <--connections------------  upstream/  <--  rest/, page/  <--  http/  <--  clients
                                                       <--  grpc/         <--  clients
                                                       <--  webhooks/

`docs/internals/gateway.md` says how to add an interface.
"""
