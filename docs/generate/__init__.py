"""Generators of the files that are made from the sources and checked in. `make docs` runs them.

`make site` also runs `protocol.py`, for the pages that are not checked in.

They are not part of the wheel. A generator that a released command needs stays in its package, as
`cluster/config/page.py` does for `taskq config --example`.
"""
