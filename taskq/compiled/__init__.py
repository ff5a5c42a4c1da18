"""Builds and loads the optional C extension, which mypyc compiles from taskq's busiest modules.

`taskq/__init__.py` imports this package before any other module. A process therefore uses either
all the compiled modules or none of them. `BUILD` records that choice.
"""

from taskq.compiled.choice import choose

BUILD = choose()
