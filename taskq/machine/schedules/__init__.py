"""Schedules in the state machine. A schedule submits a task exactly once at each due time.

Due times depend on time zone tables, which may differ between nodes. Only the leader therefore
computes them (`planner.py`). It proposes the result in a `Fire` command, which all nodes apply
(`firing.py`). The command has no effect if the schedule has changed in the meantime.

Clients manage schedules directly (`changes.py`), or workers declare the schedules that they find in
an app's code (`release.py`).
"""
