"""Submits Django's tasks in order, and announces those that the cluster has stored."""

from collections.abc import Callable, Sequence
from contextlib import nullcontext, suppress
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import NamedTuple

from taskq.client import Client
from taskq.client.pipeline import current_pipeline
from taskq.client.runtime import eager
from taskq.client.submission import TaskSpec
from taskq.client.submitting.failures import PipelineFailed
from taskq.errors import RequestRefused, Unavailable


class Submit(NamedTuple):
    """A task that is ready to be sent."""

    client: Client
    spec: TaskSpec
    # Sends the signal `task_enqueued`.
    announce: Callable[[], None]


def is_refusal(error: BaseException) -> bool:
    """Returns whether an error concerns one task. In an outage, each further submit would fail."""
    return isinstance(error, RequestRefused) and not isinstance(error, Unavailable)


def submit_all(submits: Sequence[Submit], on_refusal: Callable[[Exception], None]) -> None:
    """Submits tasks in batches, and then announces each task that was stored.

    Refusals are passed to `on_refusal`. After any other error, no further batch is sent. The first
    such error is raised once the stored tasks have been announced.
    """
    for client, group in groupby(submits, attrgetter("client")):
        # An eager test broker must not send `task_started` before `task_enqueued`.
        with eager.running_afterwards():
            errors = []
            for submit, error in _send(client, list(group)):
                failure = _error_of(submit.announce) if error is None else error
                if failure is not None:
                    errors.append(failure)
            for refusal in filter(is_refusal, errors):
                on_refusal(refusal)
            for error in errors:
                if not is_refusal(error):
                    raise error


def _send(client: Client, submits: list[Submit]) -> list[tuple[Submit, Exception | None]]:
    """Returns each submit that was tried, with its error if it has failed."""
    # A single submit is faster without a pipeline. The program's own pipeline reports its failures.
    needs_pipeline = len(submits) > 1 and current_pipeline(client.core.channel) is None
    pipeline = client.pipeline() if needs_pipeline else None
    tried = []
    with suppress(PipelineFailed), pipeline or nullcontext():
        for submit in submits:
            error = _error_of(partial(client.submit_spec, submit.spec))
            tried.append((submit, error))
            if error is not None and not is_refusal(error):
                break
    failures = {str(failure.id): failure.error for failure in pipeline.failures} if pipeline else {}
    return [(submit, error or failures.get(str(submit.spec.task_id))) for submit, error in tried]


def _error_of(action: Callable[[], object]) -> Exception | None:
    try:
        action()
    except Exception as error:  # noqa: BLE001  # `submit_all` raises it later
        return error
    return None
