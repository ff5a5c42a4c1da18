"""Graphs: tasks that need each other's results, run by one built-in workflow.

building   `Graph`, `chain` and `group`, as programs use them
writing    from a graph to its plan
plan       the format of a plan, read and checked
running    the workflow that carries out a plan
"""
