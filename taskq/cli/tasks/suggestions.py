"""Suggests other searches to a user whose text, tag or name has found no task."""

from collections.abc import Mapping
from typing import Any

from taskq.cli.tasks.filters import as_flags
from taskq.cli.terminal.output import note
from taskq.client import Client
from taskq.text.search_words import search_words, similar_names
from taskq.text.tag import ANY_LABEL, has_value

_NAME_COUNT_MAX = 5


def suggest_searches(client: Client, where: Mapping[str, Any]) -> None:
    """Prints the searches that may have been meant by a filter without matches."""
    if tag := where.get("tag"):
        for value in (tag, *search_words(tag)):
            suggest_tags(client, value, tried=tag)
    if words := search_words(where.get("text", "")):
        for word in words:
            suggest_tags(client, word)
        note(f"To search for a part of the text: taskq search {as_flags(text=words[0])}")
    if name := where.get("name"):
        _suggest_names(client, name)


def suggest_tags(client: Client, value: str, tried: str = "") -> None:
    """Suggests existing tags that have this value, such as `order_id:4711` for "4711".

    The tag `tried` is not suggested.
    """
    tasks = client.search(tag=ANY_LABEL + value, limit=50, args=False)
    for tag in dict.fromkeys(tag for task in tasks for tag in task.tags):
        if has_value(tag, value) and tag != tried:
            note(f"There is a tag with this value: taskq search {as_flags(tag=tag)}")


def _suggest_names(client: Client, name: str) -> None:
    known = [status.name for status in client.task_names().names]
    if name in known:
        return
    for similar in similar_names(name, known)[:_NAME_COUNT_MAX]:
        note(f"There is a similar name: taskq search {as_flags(name=similar)}")
