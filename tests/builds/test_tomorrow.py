"""Only thorough tests run tomorrow's version, so this one tells early that it cannot be made."""

import ast

from taskq.results import Stats
from tests.builds import tomorrow


def test_the_changes_fit_the_sources() -> None:
    trees = {name: ast.parse(text) for name, text in tomorrow.changed_sources().items()}
    classes = [one for one in trees["taskq/results.py"].body if isinstance(one, ast.ClassDef)]
    (stats,) = [one for one in classes if one.name == Stats.__name__]
    fields = [ast.unparse(one.target) for one in stats.body if isinstance(one, ast.AnnAssign)]
    assert fields == [*Stats._fields, "later"]
