"""The compiled build: the hottest modules as a C extension, made by mypyc from the same sources.

`taskq/__init__.py` imports this package before any other module, so that a process has either all
compiled modules or none. `BUILD` says which.
"""

from taskq.compiled.choice import choose

BUILD = choose()
