"""Builds the Markdown that the generated pages have in common.

In docstrings, templates and generators, links are relative to `docs/`, such as `guides/app.md`.
Their authors therefore need not know on which page the text will appear.
"""

import posixpath
import re
from collections.abc import Iterable, Sequence

# Code is matched too, so that it can be skipped: `tasks[0](1)` is not a link.
_CODE_OR_LINK = re.compile(
    r"```.*?```|`[^`]*`|\n\n(?:    [^\n]*\n)+|\]\((?P<path>[\w./-]+)(?P<anchor>#[\w-]+)?\)",
    re.DOTALL,
)


def finish_page(text: str, page: str, source: str, target: str = "docs") -> str:
    """Makes the links relative to `page`, a path in `docs/`, and says what generates it."""

    def resolve(match: re.Match[str]) -> str:
        if match["path"] is None:
            return match[0]
        path = posixpath.relpath(match["path"], posixpath.dirname(page))
        return f"]({path}{match['anchor'] or ''})"

    notice = f"<!-- Do not edit: make {target} generates this page from {source}. -->"
    return f"{_CODE_OR_LINK.sub(resolve, text).rstrip()}\n\n{notice}\n"


def table(columns: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    """Returns a table, with the vertical bars in its cells escaped."""
    rule = "|---" * len(columns) + "|\n"
    return _row(columns) + rule + "".join(map(_row, rows))


def _row(cells: Sequence[object]) -> str:
    return "| " + " | ".join(str(cell).replace("|", r"\|") for cell in cells) + " |\n"
