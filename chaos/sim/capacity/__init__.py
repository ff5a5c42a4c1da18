"""A simulator workload in which an import fills its queue, and an outage makes dead letters.

`clients` generates the requests. `ledger` follows the tasks through the committed entries, and
checks that work which has not succeeded is kept. `refusals` checks that nothing is refused for
what another queue or function holds. Neither uses the counts of the state machine.
"""
