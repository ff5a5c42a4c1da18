"""What every process that runs tasks needs, whether it is the worker or a pool process.

- `shared_loop`: the event loop for coroutine tasks.
- `thread_calls`: tracks the calls that coroutines make in thread pools.
- `signals`: the signal handlers.
- `stacks`: reads where a run's threads and coroutines are.
- `started_programs`: kills all subprocesses of a pool process or a worker that has died.
- `run_programs`: kills the subprocesses of one stopped run.
"""
