"""Webhooks: the gateway as the worker of the queue into which the machine puts deliveries.

dispatcher.py (claims, outcomes) --> event.py (body, signature) --> sender.py --> guard.py
                                 --> receivers.py (whose turn it is)
"""
