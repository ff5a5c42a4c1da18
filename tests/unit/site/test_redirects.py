"""The old addresses of the site lead to the pages that have their content."""

from docs.site import contents, redirects


def test_every_redirect_leads_from_a_free_address_to_a_page() -> None:
    pages = {*contents.pages(), contents.BUILT_INDEX}
    assert set(redirects.MOVED.values()) <= pages
    assert not set(redirects.MOVED) & pages


def test_a_moved_page_keeps_its_fragments() -> None:
    anchors = {"docs/guides/a.md": ["limits"], "docs/guides/b.md": ["limits"]}
    html = redirects.page("docs/howto/b.md", "docs/guides/b.md", anchors)
    assert '"../guides/b.html") + location.search + location.hash' in html
    assert "a.html" not in html


def test_the_fragments_of_a_split_page_lead_to_its_parts() -> None:
    anchors = {"docs/a.md": ["apptask"], "docs/api/README.md": [], "docs/api/app.md": ["apptask"]}
    html = redirects.page("docs/reference.md", "docs/api/README.md", anchors)
    assert '{"#apptask": "api/app.html"}' in html
    assert '?? "api/index.html"' in html
