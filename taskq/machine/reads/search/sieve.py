"""Rules out most candidates of a text search, a batch at a time.

The sieve joins the undecoded texts of a batch, and looks for the needle's clues (`clues.py`). It
never rules out a task that would match. The tasks that remain get the exact search of `text.py`.

Hidden payloads are not read. Otherwise the end of a page could reveal what they contain.
"""

from collections.abc import Mapping

from taskq.machine.live.state import State
from taskq.machine.reads.hiding import Hiding
from taskq.machine.reads.queries import has_payload
from taskq.machine.reads.search.clues import Clues
from taskq.machine.store.task import Task
from taskq.machine.store.tasks import ITERATED_SIZE_MAX
from taskq.messages.steps import GRAPH_NAME
from taskq.text.call import CELERY_ID_HEADER


def sift(
    state: State, hiding: Hiding, clues: Clues, tasks: list[Task | None]
) -> tuple[list[bool], int]:
    """Returns whether each task may contain the needle, and the number of bytes that were read."""
    are_possible = [False] * len(tasks)
    texts: list[bytes] = []
    owners: list[int] = []  # for each text, the index of its task
    with_payloads: list[Task] = []
    payload_owners: list[int] = []
    for index, task in enumerate(tasks):
        if task is None:
            continue
        shows_payload = task.payload_size > 0 and has_payload(task) and not hiding.covers(task)
        labels = _labels_of(task)
        # Attempts have records of their own, and tags have escapes of their own.
        if task.history_size or "\\" in labels or (shows_payload and not _has_plain_payload(task)):
            are_possible[index] = True
            continue
        if labels:
            texts.append(labels.encode())
            owners.append(index)
        if shows_payload:
            with_payloads.append(task)
            payload_owners.append(index)
    texts += state.tasks.payloads_of(with_payloads)
    owners += payload_owners
    joined = b"\0".join(texts)
    if clues.may_be_in(joined):
        for index, text in zip(owners, texts, strict=True):
            are_possible[index] = are_possible[index] or clues.may_be_in(text)
    return are_possible, len(joined)


def _labels_of(task: Task) -> str:
    """Returns the searched texts in a task's head: its reason, its tags and its Celery id."""
    tags = "" if task.terms is None else task.terms.tags
    celery_id = task.headers.get(CELERY_ID_HEADER, "")
    if not task.reason and not celery_id:
        return tags
    return f"{task.reason}\0{tags}\0{celery_id}"


def _has_plain_payload(task: Task) -> bool:
    """Returns whether the sieve can judge a payload. A graph's payload may have hidden parts."""
    is_small = task.payload_size <= ITERATED_SIZE_MAX
    return is_small and task.name != GRAPH_NAME and shows_words(task.headers)


def shows_words(headers: Mapping[str, str]) -> bool:
    """Returns whether the bytes of a payload contain all the words by which it can be found.

    msgpack has no digits for its numbers, and the arguments of a Celery task are rewritten.
    """
    return not headers or not (CELERY_ID_HEADER in headers or is_packed(headers))


def is_packed(headers: Mapping[str, str]) -> bool:
    """Returns whether a payload with these headers is msgpack."""
    return "msgpack" in headers.get("content-type", "").lower()
