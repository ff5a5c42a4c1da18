"""Implements the worker option `preload`, which imports the app once and forks the pool processes.

    worker --forks once, before it starts--> template --forks on demand--> pool processes

A running worker cannot fork safely, because it has threads, an event loop and connections. The
template is a copy of the worker that has none of these, and never changes.

- `forker`: the worker's handle for the template.
- `template`: the program that the template runs.
- `transport`: connects a forked pool process to asyncio.
- `inheritance`: resets the state that forked processes must not share.
- `connections`: closes inherited connections to databases and other servers.
- `files`: gives each process its own position in the files that the app reads.
- `threads`: finds the threads that a fork loses.
- `hazards`: names everything that a fork would break. The worker then starts fresh processes.
"""
