"""Finds Markdown that a git host and the site render differently, or that neither renders.

Git hosts follow CommonMark, and MkDocs does not. For example, MkDocs needs a blank line before a
list, and four spaces before a nested one. So each page is also rendered by CommonMark, and the
elements and words of both must be the same.
"""

import re
from difflib import SequenceMatcher
from html.parser import HTMLParser

from markdown_it import MarkdownIt

COMMONMARK = MarkdownIt("commonmark").enable("table")

# Not paragraphs: the two differ in which list items get one, and that only changes spacing.
COMPARED = {"a", "blockquote", "code", "em", "img", "li", "ol", "pre", "strong", "table", "ul"}
COMPARED |= {"td", "th", "tr", "h1", "h2", "h3", "h4", "h5", "h6"}
# In running text: a fence, the rule of a table, a link, bold text, or a stray backtick.
UNRENDERED = re.compile(r"`|\|\s*:?---|\]\(|\*\*\w")


class _Outline(HTMLParser):
    """The elements and words of a rendered page, in order."""

    def __init__(self, html: str) -> None:
        super().__init__()
        self.unrendered: list[str] = []
        self._text: list[str] = []
        self._in_code = 0
        self.feed(re.sub(r'<a class="headerlink".*?</a>', "", html))
        self.parts = re.sub(r"<li>\s+\[[ x]\]", "<li>", "".join(self._text)).split()

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self._in_code += tag == "code"
        if tag in COMPARED:
            self._text.append(f" <{tag}> ")

    def handle_endtag(self, tag: str) -> None:
        self._in_code -= tag == "code"
        if tag in COMPARED and tag != "img":
            self._text.append(f" </{tag}> ")

    def handle_data(self, data: str) -> None:
        self._text.append(data)
        if not self._in_code and UNRENDERED.search(data):
            self.unrendered.append(data.strip())


def links(markdown: str) -> set[str]:
    """The targets of a page's links and pictures that are relative paths, without anchors."""
    inline = [child for token in COMMONMARK.parse(markdown) for child in token.children or []]
    targets = {str(one.attrGet("href") or one.attrGet("src") or "") for one in inline}
    return {target.partition("#")[0] for target in targets if ":" not in target} - {""}


def faults(markdown: str, html: str) -> list[str]:
    """What is wrong with `html` as the rendering of `markdown`, one sentence each."""
    expected, actual = _Outline(COMMONMARK.render(markdown)), _Outline(html)
    found = [f"not rendered: {text[:100]!r}" for text in actual.unrendered]
    found += [f"{tag} is taken for HTML: put it in backticks" for tag in _tags(markdown)]
    if expected.parts != actual.parts:
        changes = SequenceMatcher(None, expected.parts, actual.parts).get_opcodes()
        _, there, _, here, _ = next(change for change in changes if change[0] != "equal")
        found.append(
            f"a git host shows {_around(expected.parts, there)!r},"
            f" but the site {_around(actual.parts, here)!r}"
        )
    return found


def _tags(markdown: str) -> list[str]:
    """Browsers hide what looks like a tag, such as `<name>`."""
    tokens = [one for token in COMMONMARK.parse(markdown) for one in token.children or [token]]
    raw = [one.content.strip() for one in tokens if one.type in ("html_inline", "html_block")]
    return [tag for tag in raw if not tag.startswith(("<!--", "<br", "<details", "</details"))]


def _around(parts: list[str], place: int) -> str:
    return " ".join(parts[max(place - 8, 0) : place + 8])
