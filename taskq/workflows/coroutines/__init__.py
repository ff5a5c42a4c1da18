"""Runs workflows that are defined with `async def`, so that they behave the same in every replay.

The asyncio tasks of a run are its *branches*, and the *conductor* decides when each continues. The
code runs in *turns*, each of which processes one input: a result, or a *tick*, which is the firing
of timers or the end of a call in a thread. Begin with `conductor.py`, which explains the design.

    conductor        drives the run, and decides when to suspend it
    request_sender   sends the run's requests to the cluster
    inputs           chooses the input of each turn
    waiters          keeps the unfinished waits in order
    turns            gives the run its own ready queue inside the event loop
    ticks            records and replays when a timer fires, or a call in a thread returns
    clock            keeps the run's time and its timers
    deadlines        keeps timeouts running during a suspension
    branches         observes the asyncio tasks of a run
    task_factory     creates those tasks
    cancel_hook      detects when a branch is cancelled
    timeline         orders the steps and failures of branches
    stepping         runs or replays a step in a branch
    watched_threads  tracks the threads that a step starts
    step_threads     makes declared undos wait for those threads
    detours          runs step functions and submit hooks outside of turns
    interruptions    replays a cancelled step whose timeout was not recorded
    uncaught         prevents retries that would only repeat a timeout
    undoing          keeps branches from disturbing an undo
    leftovers        passes a cancellation on to the other members of a gather
    pauses           records the waits that a replay cannot repeat
    lookout          polls for results while a run cannot be suspended
    awaiting         finds out what an asyncio task is waiting for
    internals        checks the private names of asyncio and anyio that `awaiting` relies on
"""
