"""Graphs: tasks that need each other's results, run by one built-in workflow.

building   `Graph`, `chain` and `group`, as programs use them
writing    from a graph to its plan
running    the workflow that carries out a plan

`taskq/workflows/plan.py` has the format of a plan.
"""
