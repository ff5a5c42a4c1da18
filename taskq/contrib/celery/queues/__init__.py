"""AMQP's queues and bindings on the cluster's queues and maps.

A queue of the cluster has no properties. They are kept in a map, and the programs that use the
transport enforce them: each checks a queue before it uses it, and some look after it meanwhile.
"""
