"""A workload of random workflows, for the simulator and for live campaigns.

- `programs` generates the workflows, and `app` executes them through the public API.
- `worker` runs them, and deliberately crashes, stalls and repeats requests.
- `load` submits, signals, cancels and redrives them.
- `account` compares the runs of each workflow with each other.
- `interpreter` computes how each workflow should have ended.
"""
