"""docs/README.md lists every page once, and is the menu of the site."""

from pathlib import Path

from docs.site import contents, sources


def test_every_page_is_listed_once() -> None:
    assert contents.problems() == []


def test_headings_are_tabs_and_groups_and_the_first_link_of_an_item_is_its_page() -> None:
    index = (
        "# All\n\nSee [this](x.md).\n\n## Start\n\n- [Home](../README.md): not [that](y.md)\n\n"
        "## Guides\n\n- [`App`](app.md)\n\n### How to\n\n- [Retry](howto/retries.md), often\n"
    )
    assert contents.menu(index) == [
        {"Start": [{"Home": "README.md"}]},
        {"Guides": [{"App": "docs/app.md"}, {"How to": [{"Retry": "docs/howto/retries.md"}]}]},
    ]


def test_built_pages_follow_the_protocol_in_the_index() -> None:
    index = "## Tab\n- [Protocol](reference/protocol.md): frames\n- [Last](last.md)\n"
    built_index = "# All\n\nRead [this](../protocol.md).\n\n- [Maps](maps.md): keys\n"
    assert contents.with_built_pages(index, built_index).splitlines() == [
        "## Tab",
        "- [Protocol](reference/protocol.md): frames",
        "- [All messages](reference/protocol/README.md)",
        "- [Maps](reference/protocol/maps.md): keys",
        "- [Last](last.md)",
    ]


def test_unlisted_missing_and_repeated_pages_are_named(tmp_path: Path) -> None:
    for name in ("docs/a.md", "deploy/k8s/new.md", "examples/grpc/node_modules/x/README.md"):
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).touch()
    (tmp_path / "docs/README.md").write_text("## Tab\n- [A](a.md)\n- [B](b.md)\n- [A](a.md)\n")
    assert contents.problems(tmp_path) == [
        "deploy/k8s/new.md is not listed in docs/README.md",
        "docs/README.md lists docs/b.md, which is not a page",
        "docs/README.md lists docs/a.md twice",
    ]


def test_links_to_source_files_and_folders_lead_to_pages() -> None:
    assert sources.shown_at("examples/orders") == "examples/orders/README.md"
    assert sources.shown_at("examples/orders/orders.py") == "examples/orders/orders.py.md"
    assert sources.shown_at("deploy/k8s/base") == "deploy/k8s/base/index.md"
    assert "(taskq.yaml)" in sources.page_of("deploy/k8s/base")
    assert "@app.workflow" in sources.page_of("examples/orders/orders.py")
    for unchanged in ("docs/app.md", "docs/pictures/page.png", "docs/missing.py"):
        assert sources.shown_at(unchanged) == unchanged


def test_the_search_prefers_guides_to_the_reference_and_both_to_background_pages() -> None:
    reference = contents.search_boost("docs/reference/app.md", "Reference")
    assert contents.search_boost("docs/guides/app.md", "Guides") > reference
    assert contents.search_boost("CHANGELOG.md", "Home") < reference
    assert contents.search_boost("docs/reference/protocol/README.md", "Reference") < reference
    assert contents.search_boost("DESIGN.md", "Internals") < reference


def test_search_boosts_name_existing_pages_and_tabs() -> None:
    pages = contents.pages()
    for prefix in contents.PATH_BOOSTS:
        assert any(page.startswith(prefix) for page in pages), prefix
    tabs = contents.menu((contents.ROOT / contents.INDEX).read_text("utf-8"))
    assert set(contents.TAB_BOOSTS) <= {name for tab in tabs for name in tab}
