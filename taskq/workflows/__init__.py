"""Workflows: functions that run again from the top at each wake, and whose steps run once.

steps children restarting     what a workflow's code calls
attempts defaults             one step and its retries | values that come from outside
call direct checking          the run in a worker | in a direct call | in `taskq check`
blocking conductor            drive a run for a plain function | for a coroutine
branches undoing awaiting     its asyncio tasks | rules between them | what they wait for
lookout interruptions         a run that keeps its worker | steps that its code has cancelled
run replay exchange cancel    a run: its phase | its steps | its requests | its cancel; no I/O
waits suspension              what a run waits for | the command that suspends it
history values                the stored steps | their values

`docs/internals/runs.md` explains how they work together. This package does not import `taskq.app`.
"""
