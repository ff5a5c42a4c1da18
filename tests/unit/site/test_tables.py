"""The text that the search index gets from a table."""

import re

from docs.site.rendering import COMMONMARK
from docs.site.search.tables import with_hidden_punctuation

TABLE = COMMONMARK.render("""
| option | effect |
|---|--:|
| `--json` | prints JSON |
| `--yes` | Asks nothing. |
""")


def test_each_row_becomes_a_sentence():
    words = re.sub(r"<[^>]*>", "", with_hidden_punctuation(TABLE)).split()
    assert " ".join(words) == "option | effect. --json | prints JSON. --yes | Asks nothing."


def test_the_visible_table_is_unchanged():
    assert re.sub(r"<span hidden>.*?</span>", "", with_hidden_punctuation(TABLE)) == TABLE
