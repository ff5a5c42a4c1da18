"""The check of `make site` for Markdown that does not render. The HTML is what MkDocs makes."""

import pytest

from docs.site.rendering import faults, links


@pytest.mark.parametrize(
    ("markdown", "html", "fault"),
    [
        ("Text:\n- a", "<p>Text:\n- a</p>", "but the site 'Text: - a'"),
        ("- a\n  - b", "<ul><li>a</li><li>b</li></ul>", "a git host shows '<ul> <li> a <ul>"),
        (
            "- a\n\n  ```\n  b\n  ```",
            "<ul><li>a</li></ul><pre><code>b</code></pre>",
            "but the site '<ul> <li> a </li> </ul> <pre>",
        ),
        ("|a|b|\n|---|", "<p>|a|b|\n|---|</p>", "not rendered"),
        ("Run `a", "<p>Run `a</p>", "not rendered"),
        ("Its <name>.", "<p>Its <name>.</p>", "<name> is taken for HTML"),
    ],
)
def test_a_fault_is_found(markdown: str, html: str, fault: str) -> None:
    (found,) = faults(markdown, html)
    assert fault in found


def test_highlighting_permalinks_and_spacing_are_no_faults() -> None:
    markdown = "# T\n\n- a\n\n- b\n\n```python\nf(**x)\n```\n"
    html = (
        '<h1 id="t">T<a class="headerlink" href="#t">&para;</a></h1><ul><li>a</li><li>b</li></ul>'
        "<div><pre><code><span>f</span>(<span>**</span>x)\n</code></pre></div>"
    )
    assert faults(markdown, html) == []


def test_links_are_relative_paths_outside_of_code() -> None:
    markdown = "[a](a.md#x) ![b](../b.png) [c](https://example.org) [d](#d) `[e](e.md)`"
    assert links(markdown) == {"a.md", "../b.png"}
