"""Flow control: unique keys, lanes, limits and blocks. `docs/internals/flow.md` has the picture.

A task without terms does not come here, unless it is blocked or its queue has lanes.
"""
