"""The names that `taskq` exports, in two parts that are imported at different times.

`import taskq` loads `core`. `deferred` is loaded as a whole when one of its names is first used.
"""
