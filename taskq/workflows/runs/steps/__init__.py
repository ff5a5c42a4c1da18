"""How a run names, replays and retries its steps.

- `names`, `digests`: give each step a unique name, and describe its arguments.
- `replay`: the steps that this run has reached.
- `handlers`: stops a run that would skip the steps of an `except` or `finally` block.
- `attempts`: the calls of a step's function, and its retries.
- `send_attempts`, `refused_sends`: retry a signal that the cluster temporarily refuses.
- `redrive`: prepares the redrive of a workflow whose function has raised an exception.
"""
