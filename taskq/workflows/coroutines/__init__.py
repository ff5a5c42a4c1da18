"""What only workflows with `async def` need. Begin with `conductor.py`, which explains the whole.

stepping       a step in a branch
interruptions  replays a step that the code has cancelled
conductor      which branch goes on next, and when the run is suspended. It owns the next five
branches       the asyncio tasks of a run
undoing        keeps them from disturbing an undo
pauses         orders the waits that a replay cannot repeat
timers         fires the time-outs of asyncio, and again in a replay
lookout        reads new results for a run that cannot be suspended
awaiting       reads from asyncio's internals what a task waits for
"""
