"""The names that `taskq` exports, in three parts that are imported at different times.

`import taskq` loads `core`. `deferred` and `worker` are each loaded as a whole when one of their
names is first used.
"""
