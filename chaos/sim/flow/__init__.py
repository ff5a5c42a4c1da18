"""A simulator workload for unique keys, lanes, limits, blocks, schedules and maps.

`clients` generates the requests. `ledger` passes each committed entry and its replies to the
checkers `keys`, `starts` and `due_times`. The checkers keep their own state, and share no code with
the rules that they check. `maps` has separate clients, which check their own replies.
"""
