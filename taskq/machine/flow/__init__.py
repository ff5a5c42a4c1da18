"""Flow control: unique keys, lanes, limits and blocks. `docs/flow-control.md` says what users get.

It answers two questions about a task with terms:

    Does a submit make a task?    `enqueue.py`, with `unique.py`, `debounce.py`, `repeats.py` and
                                  `room.py`. `legacy.py` has the answer of feature level 2.
    When may that task start?     `lines/`. Read its `__init__.py` first.

`rules.py` has the commands that change limits, weights and blocks. `questions.py` says what holds a
task back, and `webhooks.py` tells of its end. `feature.py` connects all this to the core.

A task without terms does not come here, unless it is blocked or held, or its queue has lanes.
"""
