"""Keeps tables readable in search results."""

from __future__ import annotations

import re

_END_OF_INNER_CELL = re.compile(r"(?=</t[dh]>\s*<t[dh]\b)")
_END_OF_ROW_WITHOUT_PUNCTUATION = re.compile(r"(?<![.?!])(?=</t[dh]>\s*</tr>)")


def with_hidden_punctuation(html: str) -> str:
    """Returns the HTML with a hidden bar between cells, and a hidden full stop after each row.

    The search index drops the tags of tables, but keeps hidden text. The search then treats each
    row as a sentence, and can show the matching row as its excerpt.
    """
    html = _END_OF_INNER_CELL.sub("<span hidden> |</span>", html)
    return _END_OF_ROW_WITHOUT_PUNCTUATION.sub("<span hidden>.</span>", html)
