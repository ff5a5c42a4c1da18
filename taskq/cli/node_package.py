"""Imports the node's package `cluster`, even if the user has a module of the same name.

The user's module may come first on `sys.path`, so a process calls `import_node_package` before any
`import cluster`. A process that imports the user's app must not call it, because the name belongs
to the app there.
"""

import sys
from importlib.machinery import PathFinder
from importlib.util import module_from_spec

from taskq.compiled.choice import ROOT

_NAME = "cluster"


def import_node_package() -> None:
    """Makes `import cluster` find the package that lies beside `taskq`, if there is one."""
    spec = PathFinder.find_spec(_NAME, [ROOT])
    if spec is None or spec.loader is None:
        return
    if getattr(sys.modules.get(_NAME), "__file__", None) != spec.origin:
        package = module_from_spec(spec)
        spec.loader.exec_module(package)
        sys.modules[_NAME] = package


def main() -> None:
    """Runs the command `tq-broker`."""
    import_node_package()
    from cluster.__main__ import main as run_node

    run_node()
