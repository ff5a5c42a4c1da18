"""Generated pages are those that the sources make: after a change, `make docs`."""

from pathlib import Path

import pytest

import taskq
from cluster.gateway.rest.description import page as routes
from taskq.app import reference
from taskq.protocol import page

DOCS = Path(__file__).parents[2] / "docs"
TEMPLATE = (DOCS / "protocol.md.in").read_text(encoding="utf-8")


def test_the_protocol_page_is_up_to_date() -> None:
    found = (DOCS / "protocol.md").read_text(encoding="utf-8")
    assert found == page.render(TEMPLATE), "docs/protocol.md is out of date: make docs"


def test_the_protocol_page_does_not_depend_on_the_run() -> None:
    assert page.render(TEMPLATE) == page.render(TEMPLATE)
    assert "0x7f" not in page.render(TEMPLATE)  # no address of an object
    assert "{" not in "".join(
        line for line in page.render(TEMPLATE).splitlines() if "`" not in line
    )


def test_the_table_of_routes_is_up_to_date() -> None:
    found = (DOCS / "rest-routes.md").read_text(encoding="utf-8")
    assert found == routes.render(), "docs/rest-routes.md is out of date: make docs"


def test_the_reference_is_up_to_date() -> None:
    found = (DOCS / "reference.md").read_text(encoding="utf-8")
    assert found == reference.render(), "docs/reference.md is out of date: make docs"


def test_the_reference_does_not_depend_on_the_run() -> None:
    assert reference.render() == reference.render()
    assert " at 0x" not in reference.render()  # no address of an object


def test_the_reference_has_inherited_members_and_the_arguments_of_classes() -> None:
    text = reference.render()
    for title in ("Handle.stream", "OutputStream.cursor", "Encrypted.create_key", "Steps.signal"):
        assert f"#### `{title}`" in text
    for name in ("Encrypted", "Retry", "Pause", "outbox.Relay", "outbox.add"):
        assert f"```python\n{name}(" in text


def test_a_public_name_without_a_place_stops_the_reference(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(taskq, "__all__", [*taskq.__all__, "limits"])
    with pytest.raises(KeyError, match="limits"):
        reference.render()


def test_a_method_without_a_docstring_stops_the_reference(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(taskq.Client.submit, "__doc__", None)
    with pytest.raises(ValueError, match=r"Client\.submit has no docstring"):
        reference.render()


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
        reference.render()


def test_what_the_reference_leaves_out_is_there() -> None:
    for title in reference.INSIDE:
        owner, _, key = title.partition(".")
        assert key in vars(getattr(taskq, owner)), title
