"""Generated pages are those that the sources make: after a change, `make docs`."""

import pkgutil
import re

import pytest

import taskq
from docs.generate import api, api_contents, protocol
from docs.generate.__main__ import FILES, ROOT
from docs.generate.markdown import finish_page


def whole_api() -> str:
    return "\n".join(map(api.render, api.PAGES))


def whole_protocol() -> str:
    return "\n".join(map(protocol.render, protocol.PAGES))


@pytest.mark.parametrize("path", FILES)
def test_a_generated_file_is_up_to_date(path: str) -> None:
    assert (ROOT / path).read_text("utf-8") == FILES[path](), f"{path} is out of date: make docs"


def test_the_protocol_page_does_not_depend_on_the_run() -> None:
    assert whole_protocol() == whole_protocol()
    assert "0x7f" not in whole_protocol()  # no address of an object
    assert "{" not in "".join(line for line in whole_protocol().splitlines() if "`" not in line)


def test_each_heading_of_the_reference_can_be_imported_from_taskq() -> None:
    text = "\n".join(map(api.render, api_contents.SUBJECTS))
    names = re.findall(r"^## (.+)$", text, re.MULTILINE)
    assert {"Client", "Steps", "outbox.Relay"} <= set(names)
    for name in names:
        assert pkgutil.resolve_name(f"taskq.{name}").__name__ == name.rpartition(".")[2]


@pytest.mark.parametrize("page", api.PAGES)
def test_each_heading_of_the_reference_has_its_own_anchor(page: str) -> None:
    headings = re.findall(r"^##+ (.+)$", api.render(page), re.MULTILINE)
    anchors = [re.sub(r"[^\w -]", "", heading).lower() for heading in headings]
    assert sorted(anchors) == sorted(set(anchors))


def test_a_method_and_a_class_with_the_same_letters_have_different_links() -> None:
    assert api_contents.link_to("ScheduleStatus").endswith("#schedulestatus)")
    assert api_contents.link_to("Schedule.status").endswith("#schedulestatus-member)")


def test_the_reference_does_not_depend_on_the_run() -> None:
    assert whole_api() == whole_api()
    assert " at 0x" not in whole_api()  # no address of an object


def test_the_reference_has_inherited_members_and_the_arguments_of_classes() -> None:
    text = whole_api()
    for title in ("Handle.stream", "OutputStream.cursor", "Encrypted.create_key", "Steps.signal"):
        assert f"### `{title}`" in text
    for name in ("Encrypted", "Retry", "Pause", "outbox.Relay", "outbox.add"):
        assert f"```python\n{name}(" in text


def test_a_public_name_without_a_place_stops_the_reference(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(taskq, "__all__", [*taskq.__all__, "limits"])
    with pytest.raises(KeyError, match="limits"):
        whole_api()


def test_a_method_without_a_docstring_stops_the_reference(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(taskq.Client.submit, "__doc__", None)
    with pytest.raises(ValueError, match=r"Client\.submit has no docstring"):
        whole_api()


def test_a_difference_between_twins_that_no_table_shows_stops_the_reference(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def ping(_self: object, host: str) -> str:
        """Has another argument."""
        return host

    monkeypatch.setattr(taskq.Client, "ping", ping)
    with pytest.raises(
        ValueError, match=r"AsyncClient\.ping has other arguments than Client\.ping"
    ):
        whole_api()


def test_what_the_reference_leaves_out_is_there() -> None:
    for title in api_contents.INTERNAL:
        owner, _, key = title.partition(".")
        assert hasattr(getattr(taskq, owner), key), title


def test_the_folder_of_the_reference_has_no_leftover_page() -> None:
    folder = "docs/reference/api"
    assert {f"{folder}/{path.name}" for path in (ROOT / folder).glob("*.md")} <= set(FILES)


def test_links_become_relative_to_their_page() -> None:
    text = "[`a`](guides/app.md#b) and [c](reference/api/options.md)"
    page = finish_page(text, "reference/api/app.md", "a test")
    assert page.startswith("[`a`](../../guides/app.md#b) and [c](options.md)\n")


@pytest.mark.parametrize(
    "text",
    [
        "[a](#b)",
        "[a](https://example.org/b.md)",
        "`a[0](b)`",
        "```\na[0](b)\n```",
        "A:\n\n    a[0](b)\n",
    ],
)
def test_code_and_other_links_are_unchanged(text: str) -> None:
    assert finish_page(text, "reference/api/app.md", "a test").startswith(text)
