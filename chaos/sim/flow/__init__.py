"""A second workload: unique keys, lanes, limits, blocks, schedules and maps.

`clients` uses them. `ledger` reads each committed entry with its answers, and has the checkers
`keys`, `starts` and `due_times` judge it. They keep their own accounts, and share no code with the
rules that they check. `maps` judges what its own clients hear.
"""
