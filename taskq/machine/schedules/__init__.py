"""Schedules: tasks that the cluster submits at each due time, exactly once.

The record holds the next due time. The leader computes the one after it (`planner.py`) and
proposes a `Fire`, which counts only if the record is still as the leader saw it (`firing.py`).
"""
