"""The executor that runs tasks in a pool of processes, each of which runs `../child.py`.

- `process_pool`: the executor.
- `process_set`, `run_stopper`: keep the pool's processes alive, and stop the tasks in them.
- `pool_process`: the worker's handle for one pool process.
- `startup`, `assigned_runs`: track the start of a pool process, and the tasks sent to it.
- `launcher`, `demand`: start pool processes, and decide how many are needed.
- `pipe`: the messages between the worker and a pool process.
- `stack_dump`: gets the stacks of a pool process that cannot answer messages.
- `usage`: measures CPU and memory.
"""
