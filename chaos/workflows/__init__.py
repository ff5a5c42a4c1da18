"""Random workflows, for the simulation and for campaigns.

`programs` draws them. `app` plays them as a user's code would, in the runs of `worker`, which
crashes, stalls and repeats itself. `load` submits, signals, cancels and redrives them. `account`
compares the runs with each other, and `interpreter` says how each workflow must have ended.
"""
