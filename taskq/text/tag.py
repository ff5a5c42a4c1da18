"""Splits, matches and shortens tags, which are the short texts by which users search for tasks.

In the tag `order_id:4711`, `order_id` is the label and `4711` is the value. The label is optional.
"""

from hashlib import sha256

from taskq.limits import TAG_SIZE_MAX

# In a search filter, this label matches tags with any label, and tags without a label.
ANY_LABEL = "*:"

# The maximum length of the label, and of the value, in a shortened tag.
_PART_SIZE = TAG_SIZE_MAX // 2
_DIGEST_SIZE = 16


def split_tag(tag: str) -> tuple[str, str]:
    """Returns the label, including its colon, and the value. A missing label is empty."""
    value_start = tag.find(":") + 1  # 0 if there is no colon
    return tag[:value_start], tag[value_start:]


def has_tag(tags: list[str], wanted: str) -> bool:
    """Returns whether any tag matches `wanted`, whose label may be `ANY_LABEL`."""
    label, value = split_tag(wanted)
    if label == ANY_LABEL:
        return any(has_value(tag, value) for tag in tags)
    return wanted in tags


def has_value(tag: str, value: str) -> bool:
    """Returns whether a tag has this value. Either argument may have been shortened."""
    _, tag_value = split_tag(tag)
    return short_value(tag_value) == short_value(value)


def short_tag(tag: str) -> str:
    """Shortens a tag if it is too long. The result is stored, so this format must never change.

    The label and value are shortened separately, so that a search finds the value under any label.
    """
    if len(tag) <= TAG_SIZE_MAX:
        return tag
    label, value = split_tag(tag)
    if label:
        # The `- 1` leaves space for the colon.
        label = _shortened(label.removesuffix(":"), _PART_SIZE - 1) + ":"
    return label + short_value(value)


def short_value(value: str) -> str:
    """Shortens a tag's value if it is too long. The search index stores values in this form."""
    return _shortened(value, _PART_SIZE)


def _shortened(text: str, size: int) -> str:
    """Limits a text to `size` characters, by replacing its end with a hash of the whole text."""
    if len(text) <= size:
        return text
    digest = sha256(text.encode(errors="backslashreplace")).hexdigest()[:_DIGEST_SIZE]
    # Keep as much text as fits before the "~" and the digest.
    return f"{text[: size - _DIGEST_SIZE - 1]}~{digest}"
