"""The parts of a tag. In `order_id:4711`, `order_id` is the label and `4711` the value."""

from __future__ import annotations

from hashlib import sha256

from taskq.limits import TAG_SIZE_MAX

# In a filter, this label stands for every label, and for none.
ANY_LABEL = "*:"

_PART_SIZE = TAG_SIZE_MAX // 2
_DIGEST_SIZE = 16


def split_tag(tag: str) -> tuple[str, str]:
    """The label with its colon, empty if the tag has none, and the value."""
    at = tag.find(":") + 1
    return tag[:at], tag[at:]


def has_tag(tags: list[str], wanted: str) -> bool:
    """Whether one of the tags is the wanted one, which may have `ANY_LABEL`."""
    label, value = split_tag(wanted)
    return any(has_value(tag, value) for tag in tags) if label == ANY_LABEL else wanted in tags


def has_value(tag: str, value: str) -> bool:
    """Whether a tag has this value. Either of them may have been shortened."""
    return short_value(split_tag(tag)[1]) == short_value(value)


def short_tag(tag: str) -> str:
    """The tag, shortened if it is too long. Label and value are shortened separately, so that the
    value is found under any label. Stored tags have this form, so it must never change."""
    if len(tag) <= TAG_SIZE_MAX:
        return tag
    label, value = split_tag(tag)
    return (label and f"{_shortened(label[:-1], _PART_SIZE - 1)}:") + short_value(value)


def short_value(value: str) -> str:
    """A value as a shortened tag has it. The index has all values in this form."""
    return _shortened(value, _PART_SIZE)


def _shortened(text: str, size: int) -> str:
    """The text; if it is too long, its beginning and a digest of all of it."""
    if len(text) <= size:
        return text
    digest = sha256(text.encode(errors="backslashreplace")).hexdigest()[:_DIGEST_SIZE]
    return f"{text[: size - _DIGEST_SIZE - 1]}~{digest}"
