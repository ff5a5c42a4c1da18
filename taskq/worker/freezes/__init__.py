"""Ends a worker that is *frozen*: one call holds the interpreter lock, so no other thread runs.

    worker                                          observer, a process of its own
    a thread beats regularly (`pulse`)        -->   counts the time since the last beat
    faulthandler writes the threads' stacks   <--   sends `STACKS_SIGNAL`, and logs the stacks
    the C library's `_exit` ends the process  <--   sends `EXIT_SIGNAL`

Neither signal handler needs the interpreter lock. `watchdog.py` cannot do this job, because it is
frozen too. Nor can `faulthandler.dump_traceback_later`: a process has only one such timer, which
the app may be using, and it also expires while the process is paused.

This works only on Linux. On every system, `cautious_link` keeps a frozen worker from being given
more tasks that would die of it.
"""
