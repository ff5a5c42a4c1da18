"""The gateway, which serves REST, gRPC and the web UI, and delivers webhooks.

Each node of the cluster runs its gateway as a child process.

    node process                            gateway process
    process.py  --starts, watches, ends-->  server.py
    sessions    <--connections------------  upstream/  <--  rest/, page/  <--  http/  <--  clients
                                                       <--  grpc/         <--  clients
                                                       <--  webhooks/

`docs/internals/gateway.md` says how to add an interface.
"""
