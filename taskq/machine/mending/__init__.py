"""Makes a state that has lost records consistent again, for `taskq repair`.

No log entry runs this code. It changes the state of a stopped node that has no peers, and writes
only records that the state's feature level already has.

If only payloads are lost, `payloads.py` replaces them. After any other loss the
state is *recounted*: all that can be derived from the surviving tasks is built again.

- `records.py` defines the access to the stored state, and the report of losses.
- `recount.py` reduces the state to its tasks, and enters them into their queues again.
  `survivors.py`, `workflows.py`, `flow_control.py` and `other_features.py` do parts of that.
- `ending.py` ends the affected tasks.
- `trial.py` runs all work of a recounted state, to show that a broker can.
"""
