"""A campaign of orders with declared undos, on three real nodes and real workers.

`shop` is the workers' app, `campaign` places the orders and injects the faults, `advice` reads
the advised redrives, and `ledger` records and judges the effects.
"""
