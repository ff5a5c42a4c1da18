"""The part of the replicated state machine that stores workflows.

A workflow is a task that records its progress as steps. A step is a name that receives exactly one
result, from the workflow's code, a child task, a timer or a signal.

Start with `records.py` for the stored data and `feature.py` for the entry points.
`docs/internals/steps.md` explains the design.
"""
