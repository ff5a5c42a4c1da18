"""What all interfaces of the gateway share: the way to the node, and the limits on its use.

    broker.py   sends a client's command to the node, and returns the reply
    links.py    the pool of connections that it uses, each opened through channel.py

No module here knows HTTP or gRPC.
"""
