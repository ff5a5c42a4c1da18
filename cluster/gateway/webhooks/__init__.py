"""Webhooks: the gateway as the worker of the queue into which the machine puts deliveries.

dispatcher.py (claims, signs, reports) --> receivers.py (whose turn it is)
                                       --> sender.py (one attempt) --> guard.py (where it may go)
"""
