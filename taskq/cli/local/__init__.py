"""Commands that run a whole cluster on this machine: `taskq up`, `taskq dev` and `taskq demo`.

`child.py` and `process_group.py` must keep their paths and their arguments. After a deploy, a
running `taskq up` starts them from the deployed release of taskq, which may be newer or older.
"""
