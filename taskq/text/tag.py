"""The parts of a tag. In `order_id:4711`, `order_id` is the label and `4711` the value."""

from __future__ import annotations

# In a filter, this label stands for every label, and for none.
ANY_LABEL = "*:"


def split_tag(tag: str) -> tuple[str, str]:
    """The label with its colon, empty if the tag has none, and the value."""
    at = tag.find(":") + 1
    return tag[:at], tag[at:]


def has_tag(tags: list[str], wanted: str) -> bool:
    """Whether one of the tags is the wanted one, which may have `ANY_LABEL`."""
    label, value = split_tag(wanted)
    return any(split_tag(tag)[1] == value for tag in tags) if label == ANY_LABEL else wanted in tags
