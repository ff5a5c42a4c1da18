"""The two tasks: a file becomes counts, and counts are added up.

`taskq worker imports:app` runs them, and the graph.
"""

import ast
from collections import Counter
from pathlib import Path

import taskq

app = taskq.App(queue="imports")


@app.task(give_up_on=SyntaxError)
def imported_by(path: Path) -> Counter[str]:
    """The packages that a Python file imports, each counted once."""
    modules: set[str] = set()
    for node in ast.walk(ast.parse(path.read_bytes(), path)):
        if isinstance(node, ast.Import):
            modules.update(one.name for one in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            modules.add(node.module)
    return Counter({name.partition(".")[0] for name in modules})


@app.task
def add_up(counts: list[Counter[str]]) -> Counter[str]:
    return sum(counts, Counter[str]())
