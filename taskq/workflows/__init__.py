"""Workflows: functions that run again from the top at each wake, and whose steps run once.

steps children signals       what a workflow's code calls
call direct                  the run in a worker | in a direct call
blocking conductor branches  drive a run for a plain function | for a coroutine and its tasks
run waits                    what is asked and decided; no I/O, no clock
history pending values       steps that are stored | not yet stored | their values
"""
